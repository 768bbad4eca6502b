"""Decides which servers may exchange the membership record, and which of their rows are believed."""

from __future__ import annotations

from proconsul.domain.errors import DomainError
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.server_names import server_name
from proconsul.federation.membership.protocol import Hello
from proconsul.net.stream import PeerInfo
from proconsul.rpc.server.removed_peers import datacenters_of
from proconsul.server.context import ServerContext


def authenticate(context: ServerContext, peer: PeerInfo, hello: Hello) -> None:
    """Raises `DomainError` unless the certificate is a server's of the datacenter that `hello` names."""
    domain, name = context.config.identity.domain.rstrip("."), hello.datacenter
    if server_name(name, domain) not in peer.dns_names or name not in datacenters_of(peer, domain):
        raise DomainError(f"the certificate is not that of a server of {name[:64]!r}")


def credible(context: ServerContext, _sender: Hello, rows: Membership) -> Membership:
    """Returns the rows that an authenticated server may report."""
    return rows if context.config.agent_ca.enabled else Membership(datacenters=rows.datacenters)
