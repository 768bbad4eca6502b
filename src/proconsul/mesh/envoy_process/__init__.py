"""Starts Envoy with a bootstrap file, and sends requests to its admin interface."""
