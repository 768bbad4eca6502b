"""Draining: moves the calls of a sidecar or a gateway elsewhere before it stops (docs/design/calls.md)."""
