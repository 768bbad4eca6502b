"""A disk proves its past before it votes (ADR 54)."""
