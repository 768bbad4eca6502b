"""The JSON that clients of the HTTP API send and expect, shared by agents and commands."""
