"""The proxy of `connect proxy`, for services without Envoy. It uses only the HTTP API of its agent.

This package also makes the single call of `connect dial`.
"""
