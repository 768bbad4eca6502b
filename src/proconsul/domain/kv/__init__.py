"""Keys, sessions and transactions."""
