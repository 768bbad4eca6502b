"""Spreads the membership record among all servers, and routes by the gateways in it.

It also merges the record into a restore or a recovery.
"""
