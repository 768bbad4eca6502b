"""The managed CA that signs the certificates of agents."""
