"""Finds out whether a datacenter of Consul can become proconsul."""
