"""`connect envoy`, and the bootstrap file that it writes."""
