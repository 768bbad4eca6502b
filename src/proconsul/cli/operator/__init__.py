"""The `operator` and `keyring` commands."""
