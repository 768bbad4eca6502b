"""Nodes, services and checks: their commands and queries (`agent/consul/state/catalog.go`)."""
