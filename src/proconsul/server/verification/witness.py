"""Passes an agent's claim to the other addresses at which this server knows that agent.

Two copies then find each other although they have no link. They decide by themselves which one yields.

See docs/design/gossip.md.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import islice
from typing import NamedTuple

from msgspec import UNSET, UnsetType

from proconsul.cluster.copies.exchange import ClaimExchange
from proconsul.domain.base import decode, encode
from proconsul.domain.catalog.kubernetes import DEPARTED_MACHINES
from proconsul.domain.operator.copies import AgentAddress, IdentityClaim, SignedClaim
from proconsul.gossip.core.serf import MemberStatus
from proconsul.gossip.pool import GossipPool
from proconsul.rpc.table import Call
from proconsul.runtime.scope import run_concurrently
from proconsul.server.context import ServerContext
from proconsul.server.verification.members import VerifiedMembers
from proconsul.util.address import parse_host_port
from proconsul.util.errors import ProconsulError, WireError
from proconsul.wire.memberlist_stream import REQUEST_BYTES_MAX
from proconsul.wire.raft import Configuration

log = logging.getLogger("proconsul.server")

REPORTED_S = 24 * 3600.0
"""How long status shows a fenced copy. It has exited, so nobody can tell when it is erased."""

# These limit the work, since callers need no token.
FENCED_MAX = 16
RELAYS_PER_HOST_MAX = 8
ADDRESSES_MAX = 4


class FencedCopy(NamedTuple):
    """A copy that has reported its fence. `at` is the time of the report, in seconds of the loop."""

    copy: IdentityClaim
    original: IdentityClaim
    at: float


class Witness:
    """One server's part in the search for copies."""

    def __init__(
        self,
        context: ServerContext,
        pool: GossipPool,
        members: VerifiedMembers,
        exchange: ClaimExchange,
    ) -> None:
        self._context = context
        self._pool = pool
        self._members = members
        self._exchange = exchange
        self._relays: Counter[str] = Counter()
        """The claims in flight by the caller's host, so that no caller can starve another."""
        self._fenced: dict[AgentAddress, FencedCopy] = {}

    def fenced(self) -> list[FencedCopy]:
        """Returns the copies that were fenced within `REPORTED_S`, and have not started again."""
        since = asyncio.get_running_loop().time() - REPORTED_S
        return [row for row in self._fenced.values() if row.at > since]

    async def respond(
        self, peers: Callable[[], Configuration], signed: SignedClaim, is_relayed: bool, call: Call
    ) -> tuple[SignedClaim, ...]:
        """Returns the claims of the sender's running copies. Raises `ProconsulError`."""
        if len(data := encode(signed)) > REQUEST_BYTES_MAX:
            raise WireError(f"a claim exceeds {REQUEST_BYTES_MAX} bytes")
        claim = decode(signed.body, IdentityClaim)
        found: list[SignedClaim] = []
        if (own := self._pool.on_request(data)) is not None:
            found.append(decode(own, SignedClaim))
        elif not is_relayed:
            # A server trusts what we return, so it gets only the responses of server ports.
            is_server = bool(claim.address.rpc_port)
            query = self._exchange.query_server if is_server else self._exchange.query_agent
            known = self._of_server(claim, peers()) if is_server else self._of_client(claim)
            others = islice(dict.fromkeys(known), ADDRESSES_MAX)
            with self._slot(call.source[0] if call.source else ""):
                calls = [query(address, signed, is_relayed=True) for address in others]
                for claims in await run_concurrently("witness", calls):
                    found += claims or ()
        self._note(claim, found)
        return tuple(found)

    def has_left(self, node: str) -> bool | UnsetType:
        """Says whether a node has left, by itself or by `force-leave`. Unset means that it is unknown.

        Gossip forgets such a member after a day. The leader's record of a graceful leave lasts longer.
        """
        if (member := self._pool.member(node)) is not None:
            return member.status is MemberStatus.LEFT
        return self._context.store.metadata.get(DEPARTED_MACHINES, node.lower()).value or UNSET

    @contextmanager
    def _slot(self, host: str) -> Iterator[None]:
        if self._relays[host] >= RELAYS_PER_HOST_MAX:
            raise ProconsulError(f"too many claims from {host} are in flight: try again")
        self._relays[host] += 1
        try:
            yield
        finally:
            self._relays[host] -= 1
            if not self._relays[host]:
                del self._relays[host]

    def _of_server(self, claim: IdentityClaim, peers: Configuration) -> Iterator[AgentAddress]:
        servers = (row.meta for row in self._members.servers())
        known = [
            row.address for row in servers if row.id == claim.node_id or row.node == claim.node
        ]
        with suppress(ValueError):
            known += [parse_host_port(p.address) for p in peers.servers if p.id == claim.node_id]
        for host, port in known:
            is_placeholder = host == claim.node_id
            if (host, port) != (claim.address.host, claim.address.rpc_port) and not is_placeholder:
                yield AgentAddress(host, rpc_port=port)

    def _of_client(self, claim: IdentityClaim) -> Iterator[AgentAddress]:
        row = self._context.store.catalog.node_by_id(claim.node_id).value
        for name in (claim.node, row.node if row else claim.node):
            member = self._pool.member(name)
            if member and (address := AgentAddress(*member.address)) != claim.address:
                yield address

    def _note(self, claim: IdentityClaim, found: list[SignedClaim]) -> None:
        earlier = self._fenced.get(claim.address)
        if earlier and earlier.copy.run_id == claim.run_id:
            return
        self._fenced.pop(claim.address, None)
        if not (claim.is_fenced and found):
            return
        original = decode(found[0].body, IdentityClaim)
        if len(self._fenced) >= FENCED_MAX:
            del self._fenced[next(iter(self._fenced))]
        self._fenced[claim.address] = FencedCopy(claim, original, asyncio.get_running_loop().time())
        log.warning(
            "a copy of a machine was fenced, erase it: node=%r original=%r copy=%r",
            original.node, str(original.address), str(claim.address),
        )  # fmt: skip
