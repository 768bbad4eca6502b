"""Turns configured entries into addresses: IP addresses, host names, and `provider=...` strings.

`cluster.retry_join` uses a `resolver.JoinResolver`. It loads the built-in providers and those of installed
plugins only for a `provider=` entry, because most agents are given addresses.
"""
