"""Sends Envoy its resources by incremental xDS over gRPC."""
