"""Publishes and replicates the list of each datacenter's mesh gateways."""
