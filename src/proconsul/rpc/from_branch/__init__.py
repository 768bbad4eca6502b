"""The requests of branches (ADR 61): what other datacenters accept, and what a branch sends."""
