"""Builds the resources that configure Envoy, without I/O."""
