"""Which datacenter is the primary, and which ones belong to the federation."""
