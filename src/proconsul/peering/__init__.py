"""Cluster peering: shares chosen services with clusters that are not trusted (docs/design/peering.md)."""
