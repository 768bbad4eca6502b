"""The arguments of Envoy extensions, and the rules that say where each applies (ADR 74)."""
