"""Starts Envoy with a bootstrap file, and sends requests to its admin interface.

It also registers a gateway, and writes that file.
"""
