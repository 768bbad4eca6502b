"""Tracks what the servers of this datacenter can store."""
