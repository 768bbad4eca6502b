"""Spreads the membership record among all servers, and routes by the gateways in it."""
