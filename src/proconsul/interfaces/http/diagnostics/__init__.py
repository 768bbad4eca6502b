"""The endpoints of `diagnostics`, which Consul does not have."""
