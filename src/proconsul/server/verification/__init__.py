"""Verifies over TLS what gossip says about servers (docs/design/gossip.md)."""
