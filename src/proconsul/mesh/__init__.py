"""The service mesh: its CA, intentions and config entries, and the control plane for Envoy."""
