"""Names the differences between releases of Consul and proconsul (ADR 35)."""
