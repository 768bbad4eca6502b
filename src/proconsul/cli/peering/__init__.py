"""The commands for cluster peering, and for the services that it shares."""
