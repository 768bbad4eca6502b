"""The CPU time of ordinary operations, beside Consul."""
