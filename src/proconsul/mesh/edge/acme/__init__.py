"""Orders and renews the public certificates of API gateways by ACME (RFC 8555, docs/design/edge.md)."""
