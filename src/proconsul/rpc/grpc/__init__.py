"""gRPC on HTTP/2."""
