"""Consul's agent cache, which serves `?cached` and refreshes its entries in the background."""
