"""Nodes, services and checks, and their validation."""
