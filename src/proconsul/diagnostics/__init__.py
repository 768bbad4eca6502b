"""Reports about the whole federation: its inventory, probes of its routes, and explanations of calls."""
