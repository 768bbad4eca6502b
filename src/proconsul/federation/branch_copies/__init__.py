"""What the replication of a branch needs besides its rows (ADR 61)."""
