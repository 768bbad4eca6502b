"""Serves the catalog and health of a group of datacenters under one name (ADR 99)."""
