"""The loop and the evidence with which a secondary copies the primary's data."""
