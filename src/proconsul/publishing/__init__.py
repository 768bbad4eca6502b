"""Publishes services at the edge by ordinary config entries, through the HTTP API (docs/design/calls.md)."""
