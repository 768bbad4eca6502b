"""Measures the calls between the services of one datacenter while somebody is looking (ADR 60)."""
