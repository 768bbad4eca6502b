"""Asks the server at an address who it is (docs/design/gossip.md).

The dialer checks that the peer has the certificate of a server of that datacenter. The response names the
server's own address, so a relay gains nothing by passing the connection on. `members` decides when to ask.

Under the managed CA, TLS also proves the node name, and that the membership record lists the key. The request
is a field of `Status.RaftStats`, which Consul ignores. It would log an unknown method.

Signed tags would hardly fit into Serf's 512 bytes. A second gossip key for servers is impossible, because
clients find servers by gossip, and Consul has one keyring.
"""

import asyncio
from copy import replace
from typing import NamedTuple

from proconsul.cluster.server_members import server_of
from proconsul.cluster.server_meta import ServerMeta
from proconsul.compat import capabilities
from proconsul.domain.base import decode, encode
from proconsul.domain.catalog.kubernetes import HOST_TAG
from proconsul.domain.federation.server_names import server_name
from proconsul.domain.federation.states import SOURCES_TAG
from proconsul.gossip.core.serf import Member, MemberStatus
from proconsul.net.stream import PeerInfo
from proconsul.rpc import methods
from proconsul.rpc.client.connection import PooledConnection
from proconsul.rpc.dialer import Destination, Dialer, Purpose
from proconsul.rpc.methods.operator import RaftStats, RaftStatsRequest
from proconsul.server.config import ServerConfig
from proconsul.util.address import host_port
from proconsul.util.errors import ProconsulError

LAN_TIMEOUT_S = 3.0
WAN_TIMEOUT_S = 6.0
_NEVER_FROM_GOSSIP = ("proconsul", capabilities.TAG, SOURCES_TAG, HOST_TAG)


class VerifiedServer(NamedTuple):
    """A member that has responded with a server's certificate."""

    member: Member
    meta: ServerMeta
    describes_itself: bool
    """False for Consul, whose ID, address and status only gossip can supply."""

    @property
    def is_alive(self) -> bool:
        return self.member.status is MemberStatus.ALIVE

    def with_status(self, status: MemberStatus) -> VerifiedServer:
        """Returns a copy whose member has this status."""
        return self._replace(member=replace(self.member, status=status))


class Verifier:
    """Uses a new connection each time, since a pooled one may lead to an earlier owner of the address."""

    def __init__(self, config: ServerConfig, dialer: Dialer) -> None:
        self._identity = config.identity
        self._dialer = dialer
        self._has_managed_ca = config.agent_ca.enabled
        self._has_gateways = config.federates_through_gateways

    async def verify(self, to: Destination, hint: Member | None) -> VerifiedServer:
        """Returns the server that responds at `to`, which need not be the one that `hint` names.

        `hint` is used only for a server that cannot describe itself. Raises `ProconsulError`.
        """
        if not 0 < to.address[1] < 1 << 16:
            raise ProconsulError(f"{to.address[1]} is not a port")
        now = asyncio.get_running_loop().time()
        deadline = now + (WAN_TIMEOUT_S if self._is_remote(to) else LAN_TIMEOUT_S)
        try:
            stream = await self._dialer.dial(to, Purpose.RPC_MULTI, deadline)
            # The stream stays open. The peer would confirm its end, and the kernel resets a connection
            # that is closed with unread bytes, which Consul logs as an error.
            connection = PooledConnection(stream, now, idle_streams_max=1)
            try:
                member, describes_itself = await self._query(connection, to, hint, deadline)
                await connection.aclose()
            finally:
                connection.session.abort()
        except (TimeoutError, ValueError) as error:  # a forged name may be invalid in TLS
            raise ProconsulError(f"{host_port(to.address)}: {str(error) or 'timeout'}") from error
        return self._check(member, to, stream.peer, describes_itself)

    def _is_remote(self, to: Destination) -> bool:
        return to.datacenter != self._identity.datacenter

    async def _query(
        self, connection: PooledConnection, to: Destination, hint: Member | None, deadline: float
    ) -> tuple[Member, bool]:
        """Returns the member, and whether the server has described it."""
        body = encode(RaftStatsRequest(describe="wan" if self._is_remote(to) else "lan"))
        response = await connection.call(methods.STATUS_RAFT_STATS.name, body, deadline)
        stats = decode(response, RaftStats)
        if own := stats.description:
            status = MemberStatus.LEAVING if own.is_leaving else MemberStatus.ALIVE
            return Member(own.name, (own.host, own.port), own.tags, status), True
        if hint is None:
            raise ProconsulError("it cannot describe itself, and gossip does not know it")
        tags = {k: v for k, v in hint.tags.items() if k not in _NEVER_FROM_GOSSIP}
        if stats.capabilities:
            tags["proconsul"] = hint.tags.get("proconsul", "")
            tags[capabilities.TAG] = stats.capabilities
        return replace(hint, tags=tags, status=MemberStatus.ALIVE), False

    def _check(
        self, member: Member, to: Destination, peer: PeerInfo, describes_itself: bool
    ) -> VerifiedServer:
        """Raises `ProconsulError` unless the certificate covers the member's datacenter and name."""
        meta = server_of(member)
        suffix = f".{to.datacenter}" if self._is_remote(to) else ""
        if meta is None or meta.datacenter != to.datacenter or not member.name.endswith(suffix):
            raise ProconsulError(f"{member.name} responds, which is no server of {to.datacenter}")
        name = server_name(to.datacenter, self._identity.domain, member.name.removesuffix(suffix))
        if not self._covers(peer, name.lower(), describes_itself):
            raise ProconsulError(f"its certificate lacks the name {name}")
        return VerifiedServer(member, meta, describes_itself)

    def _covers(self, peer: PeerInfo, name: str, describes_itself: bool) -> bool:
        """With their own CA, servers often share a certificate, unless gateways route by its names."""
        names = [each.lower() for each in peer.dns_names if ".server." in each]
        if self._has_managed_ca or (self._has_gateways and names and not describes_itself):
            return name in names or f"*.{name.partition('.')[2]}" in names
        return True
