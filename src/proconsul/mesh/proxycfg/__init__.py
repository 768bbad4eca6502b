"""Collects the configuration of the proxies on this machine."""
