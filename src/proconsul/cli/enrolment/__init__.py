"""The commands for invitations and for the certificates of agents."""
