"""The generated comparison of calls through our proxies with the same calls made directly.

topology      every path between a caller and an application, for any programs
cases         the dimensions, and the pairwise choice among them
streams       TCP, HTTP/1 and HTTP/2 behind one interface, which changes no spelling
ends          the caller and the application, which record what they see
comparison    the differences that docs/reference/proxied-traffic.md allows
"""
