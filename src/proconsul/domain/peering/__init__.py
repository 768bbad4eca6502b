"""The types of cluster peering, and its rules that need no I/O (ADR 46)."""
