"""Which config entries a branch gets, and the warnings about the others (docs/design/branches.md)."""
