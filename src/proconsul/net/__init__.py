"""TCP, TLS, the HTTP server and DNS sockets, without any knowledge of the API."""
