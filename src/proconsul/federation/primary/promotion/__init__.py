"""Which datacenter is the primary, and how another one takes over (docs/design/membership-record.md)."""
