"""Config entries: their kinds, messages and rules."""
