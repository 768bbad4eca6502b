"""Keeps a server with an emptied, copied or outdated disk from voting (ADR 54)."""
