"""The `operator`, `keyring` and `migrate` commands."""
