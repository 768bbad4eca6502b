"""The one model of a call: its route, its access and its arrival."""
