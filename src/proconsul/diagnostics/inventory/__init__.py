"""Reports about all datacenters together. docs/reference/http-federation.md describes them."""
