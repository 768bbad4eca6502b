"""Combines the reports of all datacenters. docs/reference/federation-api.md describes the results."""
