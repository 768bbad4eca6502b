"""Which datacenter is the primary, and how another one takes over (ADR 22)."""
