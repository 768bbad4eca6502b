"""The proxy of `connect proxy`, for services without Envoy. It uses only the HTTP API of its agent."""
