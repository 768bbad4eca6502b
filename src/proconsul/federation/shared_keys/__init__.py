"""Copies the prefixes of `shared-keys` entries from the primary to other datacenters.

See docs/design/replication.md.
"""
