"""Finds two running copies of one machine, and fences the later one (docs/design/gossip.md)."""
