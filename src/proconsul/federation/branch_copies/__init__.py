"""What the replication of a branch needs besides its rows (docs/design/branches.md)."""
