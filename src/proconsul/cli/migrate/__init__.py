"""`migrate check`: whether a datacenter of Consul can become proconsul."""
