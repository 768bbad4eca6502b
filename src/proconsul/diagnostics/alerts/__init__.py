"""Tells people about the critical findings of all sites, without Prometheus."""
