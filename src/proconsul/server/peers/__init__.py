"""Finds the other servers, by gossip or in the membership record."""
