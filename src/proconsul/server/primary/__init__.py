"""Which datacenter is the primary, when it may write, and how a secondary reads from it and verifies it."""
