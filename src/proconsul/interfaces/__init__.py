"""The HTTP API, DNS and the console."""
