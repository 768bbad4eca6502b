"""Many short calls on one yamux stream, between two agents of proconsul (docs/design/rpc.md)."""
