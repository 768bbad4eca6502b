"""The `federation` commands."""
