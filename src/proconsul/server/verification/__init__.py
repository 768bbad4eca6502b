"""Verifies over TLS what gossip says about servers (ADR 39)."""
