"""The banner of a mesh gateway: one line that its Envoy sends itself to a ClientHello with a reserved name.

Other gateways route that name like a server's. The banner therefore passes a firewall that lets only
gateways through, and arrives even if no server runs. It is not authenticated, so it contains no names or
addresses, and only diagnoses depend on it. Consul's gateways close the connection instead.
"""

from __future__ import annotations

import hashlib
from enum import StrEnum

BANNER_NODE = "proconsul-gateway-banner"
"""Takes the place of the node in `<node>.server.<datacenter>.<domain>`."""


class Banner(StrEnum):
    """What the gateway's agent last knew about it. The values are sent as they are."""

    READY = "gateway ready\n"
    SERVERS_NOT_EXPOSED = "gateway servers-not-exposed\n"
    TOKEN_LACKS_READ = "gateway token-lacks-read\n"
    TOKEN_REFUSED = "gateway token-refused\n"


def banner_node_at(host: str, port: int) -> str:
    """Like `BANNER_NODE`, but other gateways route it only to the gateway with this WAN address."""
    label = hashlib.blake2b(f"{host.lower()}:{port}".encode(), digest_size=8).hexdigest()
    return f"{label}.{BANNER_NODE}"
