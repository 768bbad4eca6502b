"""Explains how a call travels through the mesh. Only `collector` does I/O.

It shares `domain/mesh/rules.py` with the code that configures the proxies.
"""
