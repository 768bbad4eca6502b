"""The Envoy resources of an API gateway."""
