"""Chooses another server, or fails fast, when a server or a datacenter does not respond."""
