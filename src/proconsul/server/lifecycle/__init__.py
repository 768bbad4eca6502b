"""How a server founds, joins and leaves its cluster."""
