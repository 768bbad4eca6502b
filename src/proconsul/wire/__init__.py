"""Converts bytes to values and back, with limits on their size."""
