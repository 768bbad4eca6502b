"""gRPC on our own HTTP/2 (docs/design/rpc.md). To write a service, read `service` and `call`."""
