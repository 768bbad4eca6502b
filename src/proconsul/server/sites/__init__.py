"""The rules for groups of datacenters, branches and outbound-only sites."""
