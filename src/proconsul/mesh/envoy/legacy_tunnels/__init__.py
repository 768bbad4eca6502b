"""Envoy's own reverse tunnels (ADR 64), for gateways that release 0.2.0 has started.

ADR 79 replaces them, and lists what to delete in the release after this one.
"""
