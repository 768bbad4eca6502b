"""The `connect` commands, except for `connect envoy`."""
