"""Materialized views of service health on client agents (ADR 27)."""
