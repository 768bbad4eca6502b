"""Tells people about the critical findings of all sites, without Prometheus.

`problems` and `decision` do no I/O, and only `transport` imports Apprise.
"""
