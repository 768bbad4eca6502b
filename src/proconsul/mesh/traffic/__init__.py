"""Measures the calls between the services of one datacenter on demand (docs/design/envoy.md)."""
