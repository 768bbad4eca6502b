"""How a secondary reads from the primary datacenter, and verifies the cluster and the token."""
