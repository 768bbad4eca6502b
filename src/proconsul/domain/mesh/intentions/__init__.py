"""Intentions, and the conversion between their two forms."""
