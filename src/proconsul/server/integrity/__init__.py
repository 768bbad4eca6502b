"""Detects a replica whose state differs from the others, and damaged snapshot files (ADR 55)."""
