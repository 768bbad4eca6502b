"""Prepared queries and their templates."""
