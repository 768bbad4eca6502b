"""The arguments of Envoy extensions, and the rules that say where each applies (docs/design/envoy.md)."""
