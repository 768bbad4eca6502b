"""Lets a mesh gateway have tunnels while its agent is still of release 0.3.0 (ADR 79).

Such an agent configures tunnels only if the bootstrap has Envoy's reverse tunnels, and says so. The
extensions open no socket and read no input unless a resource refers to them, which none of ours does.

Remove in 0.5.0.
"""

from __future__ import annotations

from typing import Any

_NAME = "envoy.bootstrap.reverse_tunnel"
_TYPE = "type.googleapis.com/envoy.extensions.bootstrap.reverse_tunnel"


def add_tunnel_extensions(document: dict[str, Any]) -> None:
    """Adds the extensions, and their key in the node's metadata, to a bootstrap in Envoy's JSON form."""
    relay = {
        "@type": f"{_TYPE}.upstream_socket_interface.v3.UpstreamReverseConnectionSocketInterface",
        "stat_prefix": "tunnel_relay",
        "max_connections_per_node": 128,
    }
    spoke = {
        "@type": f"{_TYPE}.downstream_socket_interface.v3.DownstreamReverseConnectionSocketInterface",
        "stat_prefix": "tunnel_spoke",
    }
    document["bootstrap_extensions"] = [
        {"name": f"{_NAME}.upstream_socket_interface", "typed_config": relay},
        {"name": f"{_NAME}.downstream_socket_interface", "typed_config": spoke},
    ]
    document["node"]["metadata"]["reverse_tunnels"] = "1"
