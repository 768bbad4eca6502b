"""Draining: moves the calls of a sidecar or a gateway elsewhere before it stops (ADR 51)."""
