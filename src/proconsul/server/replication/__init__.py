"""The endpoints and the status of replication in a secondary datacenter."""
