"""What the replication of a branch needs besides its rows (docs/design/branches.md).

It lets a branch recognise the primary, and replaces the real secrets in its prepared queries.
"""
