"""Orders, limits and notes the writes that this server proposes."""
