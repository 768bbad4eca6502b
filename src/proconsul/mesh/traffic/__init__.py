"""Measures the calls between the services of one datacenter on demand (ADR 60)."""
