"""Reports on the API gateways of all datacenters, and explains how a request for a URL travels."""
