"""Replication by whole lists, as Consul does it. Only a full member uses it, and only as a fallback.

It serves beside a server of Consul, here or in the primary, and with a replication token that may not read
everything. Each kind has its own loop, so a change of several rows does not arrive whole.
"""
