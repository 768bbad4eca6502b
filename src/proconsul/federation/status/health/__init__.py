"""Checks what probes of the routes do not show: credentials, progress, and agreement between servers."""
