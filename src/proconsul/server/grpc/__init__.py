"""The gRPC methods that agents of Consul 1.10 and later call on the server port (docs/design/rpc.md)."""
