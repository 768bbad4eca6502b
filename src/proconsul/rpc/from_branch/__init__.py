"""The requests of branches: what other datacenters accept, and what a branch sends.

See docs/design/branches.md.
"""
