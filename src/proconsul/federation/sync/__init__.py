"""Sends each site the rows that have changed in the primary, and commits them there whole (ADR 91)."""
