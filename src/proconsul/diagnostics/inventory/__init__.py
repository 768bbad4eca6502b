"""Reports about all datacenters together. docs/reference/all-datacenters.md describes them."""
