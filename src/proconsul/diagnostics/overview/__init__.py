"""Combines the reports of all datacenters. docs/reference/diagnostics.md describes the results."""
