"""Carries a claim to another agent, and its response back. It works before Raft and gossip have started.

Each request has a new connection, since a pooled one may lead to an earlier owner of the address.

The request is a field of `Status.RaftStats`, and a user message at the gossip port, because clients have no
other port.
"""

import asyncio
from collections.abc import Iterable
from contextlib import suppress

from proconsul.domain.base import decode, encode
from proconsul.domain.operator.copies import AgentAddress, IdentityClaim, SignedClaim
from proconsul.gossip.pool import GossipPool
from proconsul.rpc import methods
from proconsul.rpc.client.connection import PooledConnection
from proconsul.rpc.dialer import Destination, Dialer, Purpose
from proconsul.rpc.methods.operator import RaftStats, RaftStatsRequest
from proconsul.runtime.scope import run_concurrently
from proconsul.util.address import Address
from proconsul.util.errors import ProconsulError

QUERY_S = 2.0
RELAY_S = 1.5
"""A server that passes a claim on has to respond within the sender's `QUERY_S`."""
ANY_CLAIM = b""
"""The request of a third agent, which has no claim to present."""
_PORTS = range(1, 1 << 16)


class ClaimExchange:
    """The two queries return the claims of the copies that were found, or None without a response."""

    def __init__(self, datacenter: str, dialer: Dialer, lan: GossipPool) -> None:
        self._datacenter = datacenter
        self._dialer = dialer
        self._lan = lan

    async def query_server(
        self, address: AgentAddress, claim: SignedClaim, *, is_relayed: bool = False
    ) -> tuple[SignedClaim, ...] | None:
        """Asks at the server port, where TLS proves that a server responds."""
        request = RaftStatsRequest(claim=claim, is_relayed=is_relayed)
        stats = await self._call(address, request, RELAY_S if is_relayed else QUERY_S)
        return None if stats is None else stats.claims or ()

    async def has_left(self, servers: Iterable[AgentAddress], node: str) -> bool:
        """Returns True if one of the servers knows that the node has left, and none of them contradicts."""
        request = RaftStatsRequest(departure_of=node)
        calls = (self._call(address, request, QUERY_S) for address in servers)
        opinions = {stats.has_left for stats in await run_concurrently("departure", calls) if stats}
        return True in opinions and False not in opinions

    async def _call(
        self, address: AgentAddress, request: RaftStatsRequest, timeout_s: float
    ) -> RaftStats | None:
        if address.rpc_port not in _PORTS:
            return None
        now = asyncio.get_running_loop().time()
        deadline = now + timeout_s
        to = Destination(self._datacenter, "", (address.host, address.rpc_port))
        body = encode(request)
        try:
            stream = await self._dialer.dial(to, Purpose.RPC_MULTI, deadline)
            connection = PooledConnection(stream, now, idle_streams_max=1)
            try:
                response = await connection.call(methods.STATUS_RAFT_STATS.name, body, deadline)
                await connection.aclose()
            finally:
                connection.session.abort()
            return decode(response, RaftStats)
        except ProconsulError, TimeoutError, ValueError:
            return None

    async def query_agent(
        self, address: AgentAddress, claim: SignedClaim, *, is_relayed: bool = False
    ) -> tuple[SignedClaim, ...] | None:
        """Asks at the gossip port, which clients have too, and which needs no valid certificate."""
        if address.gossip_port not in _PORTS:
            return None
        deadline = asyncio.get_running_loop().time() + (RELAY_S if is_relayed else QUERY_S)
        try:
            to = address.host, address.gossip_port
            return (decode(await self._lan.request(to, encode(claim), deadline), SignedClaim),)
        except ProconsulError, TimeoutError, ValueError:
            return None


async def identify(lan: GossipPool, address: AgentAddress) -> IdentityClaim | None:
    """Returns the unproven claim of the agent at this address, or None without a response."""
    deadline = asyncio.get_running_loop().time() + QUERY_S
    with suppress(ProconsulError, TimeoutError, ValueError):
        data = await lan.request((address.host, address.gossip_port), ANY_CLAIM, deadline)
        return decode(decode(data, SignedClaim).body, IdentityClaim)
    return None


async def introduce(lan: GossipPool, first: Address, second: Address) -> None:
    """Carries claims between two gossip addresses, until each agent has one that names its run."""
    deadline = asyncio.get_running_loop().time() + 2 * QUERY_S
    data = ANY_CLAIM
    with suppress(ProconsulError, TimeoutError):  # one of them is gone, or they are not copies
        for address in (first, second, first, second):
            data = await lan.request(address, data, deadline)
