"""Converts structs to JSON, and decodes large or partly unknown messages."""
