"""Applies Envoy extensions to the finished resources of a proxy. Import it only if there is one.

See docs/design/envoy.md.
"""
