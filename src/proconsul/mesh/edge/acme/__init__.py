"""Orders and renews the public certificates of API gateways by ACME (RFC 8555, ADR 72)."""
