"""Which config entries a branch gets, and the warnings about the others (ADR 61)."""
