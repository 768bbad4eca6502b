"""Combines the reports of all datacenters. docs/federation-api.md describes the results."""
