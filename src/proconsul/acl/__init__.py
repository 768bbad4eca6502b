"""Resolves tokens to authorizers, on servers and on client agents."""
