"""Verifies that the response to a request for a peer's rows is about that peer.

Consul 1.8 ignores `PeerName` and returns its own rows, and so does Consul 1.16 for ingress gateways.
"""

from collections.abc import Sequence
from typing import Any

from proconsul.domain.catalog import types as c
from proconsul.domain.errors import DomainError


def require_imported(response: object) -> None:
    """Raises `DomainError` if a response has rows of the server's own catalog."""
    rows = _marked_rows(response)
    if rows and rows[0] and not rows[0].peer_name:  # all rows come from one catalog
        raise DomainError(
            "a server has ignored the peer of this request: upgrade it to a version with cluster peering"
        )


def _marked_rows(response: object) -> Sequence[Any] | None:
    """Returns the parts of a response that have a `peer_name`, or at least the first one."""
    match response:
        case c.IndexedCheckServiceNodes(nodes=[first, *_]):
            return [first.node]
        case c.IndexedNodeServices() | c.IndexedNodeServiceList():
            return [response.node_services and response.node_services.node]
        case c.IndexedServices():
            return [response]
        case c.IndexedNodes():
            return response.nodes
        case c.IndexedServiceNodes():
            return response.service_nodes
        case c.IndexedHealthChecks():
            return response.health_checks
        case c.IndexedNodeDump():
            return response.dump
        case _:
            return None
