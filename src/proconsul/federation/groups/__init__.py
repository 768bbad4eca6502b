"""Serves the catalog and health of a group of datacenters under one name (docs/design/branches.md)."""
