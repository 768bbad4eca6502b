"""gRPC on our own HTTP/2 (ADR 37). To write a service, read `service` and `call`."""
