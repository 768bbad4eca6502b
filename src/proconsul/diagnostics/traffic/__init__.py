"""Combines the measured calls of all datacenters, for `mesh top`, the console and Prometheus."""
