"""Decides when something has expired, although the clock may be wrong."""
