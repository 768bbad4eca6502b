"""The types of cluster peering, and its rules that need no I/O (docs/design/peering.md)."""
