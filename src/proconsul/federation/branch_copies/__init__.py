"""What the replication of a branch needs besides its rows (docs/design/branches.md).

It lets a branch recognise the primary, replaces the real secrets in its prepared queries, and refuses
the writes that it could not store.
"""
