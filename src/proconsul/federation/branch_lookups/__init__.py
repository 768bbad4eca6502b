"""How a branch finds the services of other datacenters (ADR 61)."""
