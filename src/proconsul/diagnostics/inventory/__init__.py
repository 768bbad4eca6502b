"""Reports about all datacenters together. docs/all-datacenters.md describes them."""
