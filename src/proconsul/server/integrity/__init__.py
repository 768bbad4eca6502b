"""Detects a replica whose state differs from the others, and damaged snapshot files.

See docs/design/consensus.md.
"""
