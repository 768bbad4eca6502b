"""WAN federation: the transport between datacenters, their gateways, their roles, and diagnoses."""
