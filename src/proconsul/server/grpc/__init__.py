"""The gRPC methods that agents of Consul 1.10 and later call on the server port (ADR 28)."""
