"""The commands for nodes and services."""
