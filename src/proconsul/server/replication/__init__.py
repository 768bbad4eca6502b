"""What all replication in a secondary shares: checks of the primary and of the token, and the status."""
