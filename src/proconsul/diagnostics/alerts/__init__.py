"""Tells people about the critical findings of all sites, without Prometheus.

`problems`, `decision` and `knowledge` do no I/O. Only `transport` imports Apprise, in a process of its own.
"""
