"""Cluster peering: shares chosen services with clusters that are not trusted (docs/design/peering.md).

Read in this order:

1. `management`: one side generates a token, and the other uses it.
2. `dialer` exchanges the token for a secret and opens the stream, and `acceptor` checks both.
3. `session`: the two leaders subscribe to each other's resources.
4. `exporter` sends services and roots. `importer` checks them, and stores them in that peer's catalog.
5. `mesh/proxycfg/peer_targets.py`: an imported service becomes an upstream.
6. `mesh/envoy/exported.py`: the exporter's gateway routes the call.
7. `mesh/envoy/peer_callers.py`: the sidecar verifies the caller with that peer's roots alone.
"""
