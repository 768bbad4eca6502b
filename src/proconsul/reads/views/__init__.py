"""Materialized views of service health on client agents (docs/design/reads.md)."""
