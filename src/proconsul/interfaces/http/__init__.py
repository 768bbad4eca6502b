"""The HTTP API: its router, and one module of handlers for each subsystem."""
