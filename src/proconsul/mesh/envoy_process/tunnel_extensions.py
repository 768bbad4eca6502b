"""The part of a mesh gateway's bootstrap that legacy tunnels need (ADR 64).

Every mesh gateway has it, so that a running one can get its first tunnel. The extensions open no socket and
read no input until a listener or a cluster refers to them.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

TUNNELS_SINCE = (1, 40)
"""The first release of Envoy with all settings that we use."""
TUNNELS_MAX = 128
"""The most tunnels that a relay's gateway accepts from one gateway, which opens one per worker thread."""
_LOG_OPTIONS = "-l", "--log-level", "--component-log-level", "--enable-fine-grain-logging"
_NAME = "envoy.bootstrap.reverse_tunnel"
_TYPE = "type.googleapis.com/envoy.extensions.bootstrap.reverse_tunnel"


def with_quiet_tunnels(arguments: Sequence[str], *, has_splicer: bool) -> Sequence[str]:
    """Keeps each worker from logging a working tunnel every second, unless the arguments choose a level.

    Envoy would also report it as an error that a splicer holds the tunnel back.
    """
    if any(argument.startswith(_LOG_OPTIONS) for argument in arguments):
        return arguments
    return [*arguments, "--component-log-level", "io:critical" if has_splicer else "io:warn"]


def tunnel_extensions(*, has_splicer: bool) -> list[dict[str, Any]]:
    """Returns the `bootstrap_extensions` for both ends of a tunnel, in Envoy's JSON form."""
    relay = {
        "@type": f"{_TYPE}.upstream_socket_interface.v3.UpstreamReverseConnectionSocketInterface",
        "stat_prefix": "tunnel_relay",
        "ping_failure_threshold": 2,
        "max_connections_per_node": TUNNELS_MAX,
    }
    spoke: dict[str, Any] = {
        "@type": f"{_TYPE}.downstream_socket_interface.v3.DownstreamReverseConnectionSocketInterface",
        "stat_prefix": "tunnel_spoke",
        "maintain_interval": "1s",
        "max_reconnect_backoff": "2s",
    }
    if has_splicer:  # It holds the handshake back for as long as the legacy tunnel is not needed.
        spoke["http_handshake"] = {"handshake_timeout": "300s"}  # Envoy accepts no longer one.
    return [
        {"name": f"{_NAME}.upstream_socket_interface", "typed_config": relay},
        {"name": f"{_NAME}.downstream_socket_interface", "typed_config": spoke},
    ]
