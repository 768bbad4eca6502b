"""Invitations, the agents' CA, and what a new machine receives."""
