"""What the primary lets a branch replicate (ADR 61)."""
