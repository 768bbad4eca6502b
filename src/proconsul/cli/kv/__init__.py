"""The commands for keys and locks."""
