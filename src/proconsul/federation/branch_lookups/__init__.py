"""How a branch finds the services of other datacenters (docs/design/branches.md)."""
