"""Accepts connections on the server port, and reads their requests."""
