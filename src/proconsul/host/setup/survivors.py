"""Asks the surviving servers for their membership record and gossip keys during a recovery.

A snapshot may predate revocations, removals and new branches, so `setup -from-snapshot` merges the copies of
the servers that it still reaches, the *survivors*. It does not send the snapshot's record, since the command
may still fail. A survivor may be a stolen server, so the first matching row decides what is believed:

    the survivor                                                           we take
    is revoked or removed, according to the snapshot or another survivor   nothing
    is of our own datacenter, or is proved to be of a full member          its copy and its gossip keys
    is any other server, which is treated as a branch                      signed rows, and its gateways

For example, `shop7` joined after the snapshot, and its stolen server claims to be a full member and reports
that `dc2` was removed. It cannot show a full member's signed row for its key, so that removal is ignored.
docs/design/membership-record.md says which rows are signed.

See docs/design/consensus.md.
"""

import asyncio
import time
from collections.abc import Iterable, Sequence
from contextlib import aclosing, suppress
from copy import replace
from dataclasses import dataclass, field
from functools import reduce
from typing import Any, NamedTuple

from proconsul.domain.base import encode
from proconsul.domain.federation.branch_rows import reported_by
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import Revoked
from proconsul.domain.federation.recovery import GossipKeys
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.server_names import server_name
from proconsul.federation.membership.branch_authority import VERIFIED_ROWS_MAX, signed_updates
from proconsul.federation.membership.protocol import ExchangeSession, Hello
from proconsul.federation.membership.summary import Summary
from proconsul.federation.states.recorded import is_plausible
from proconsul.federation.transport.gateway_connect import GatewayConnect, GatewayTraffic
from proconsul.net.egress import DIRECT, Egress
from proconsul.net.stream import PushStream
from proconsul.net.tls_config import TlsContexts
from proconsul.net.tls_errors import TlsUnknownAuthorityError
from proconsul.pki.agent_listings import signer_of
from proconsul.rpc import methods
from proconsul.rpc.admission import decode_response
from proconsul.rpc.client.connection import RpcClientStream
from proconsul.rpc.dialer import HopError, Purpose
from proconsul.rpc.table import Empty, Method
from proconsul.runtime.scope import run_concurrently
from proconsul.server.membership_record.validation import valid_declarations, valid_generations
from proconsul.util.address import Address, host_port
from proconsul.util.errors import ProconsulError

CONNECT_S = 5.0
TRANSFER_S = 30.0
RESPONSE_BYTES_MAX = 64 << 10


class SurvivorRoute(NamedTuple):
    """A server of `datacenter`, or a gateway that may lead to one."""

    datacenter: str
    address: Address

    def describe(self) -> str:
        return f"{self.datacenter} at {host_port(self.address)}"


@dataclass(slots=True)
class Survivor:
    """A server that has answered."""

    route: SurvivorRoute
    key_id: str
    """Empty if its certificate is from an unknown root."""
    record: Membership | None = None
    """None if it has refused this machine."""
    keys: GossipKeys = field(default_factory=GossipKeys)
    has_state: bool = False
    is_branch: bool = False
    """True for a server of another datacenter that is not proved to be a full member."""

    def is_excluded_by(self, record: Membership) -> bool:
        """Returns True if a copy says that this server was revoked, or that its datacenter was removed."""
        rows = record.holders_of(self.key_id, self.route.datacenter)
        if not rows:
            return record.pruned.has(Revoked.KEY, self.key_id, self.route.datacenter)
        return not any(map(record.is_active, rows))


def trusted_survivors(survivors: Sequence[Survivor], known: Membership) -> list[Survivor]:
    """Returns the survivors that no copy excludes. If two exclude each other, neither is trusted."""
    left = [survivor for survivor in survivors if not survivor.is_excluded_by(known)]
    copies = [survivor.record for survivor in left if survivor.record]
    return [survivor for survivor in left if not any(map(survivor.is_excluded_by, copies))]


def distrust_branches(survivors: Sequence[Survivor], known: Membership, own: str) -> list[Survivor]:
    """Returns the survivors. A branch keeps only its signed rows and its gateways, and no gossip keys.

    `known` is the snapshot's record, and `own` our datacenter. A branch may have joined after the snapshot,
    so a server that `known` lacks counts as a branch unless it shows a full member's signed row.
    """
    signed = [
        signed_updates(known, row.route.datacenter, row.record or Membership(), None)
        for row in survivors
    ]
    proved = reduce(Membership.merged, signed, known)
    full = [row for row in survivors if row.route.datacenter == own or _is_full(row, proved)]
    roles = reduce(Roles.merged, (row.record.roles for row in full if row.record), proved.roles)
    result = []
    for survivor, rows in zip(survivors, signed, strict=True):
        name = survivor.route.datacenter
        if survivor in full and (name == own or not roles.is_branch(name)):
            result.append(survivor)
            continue
        copy = survivor.record and rows.merged(_gateways_of(survivor, proved))
        result.append(Survivor(survivor.route, survivor.key_id, copy, is_branch=True))
    return result


def _is_full(survivor: Survivor, proved: Membership) -> bool:
    name = survivor.route.datacenter
    if proved.roles.is_branch(name):
        return False
    # The name alone proves nothing, because it may have been given to a branch since.
    listed = proved.holders_of(survivor.key_id, name)
    if survivor.record is None or any(row.datacenter == name for row in listed):
        return True
    confined = proved.roles.confined or {}
    # A rotation may have retired the signer since.
    signers = {row.key_id for row in proved.trust.signers if row.datacenter not in confined} - {""}
    rows = [row for row in survivor.record.members(name) if row.key_id == survivor.key_id]
    return any(
        not row.branch
        and not proved.roles.was_branch(name, row.incarnation)
        and signer_of(row) in signers
        for row in rows[:VERIFIED_ROWS_MAX]
    )


def _gateways_of(survivor: Survivor, proved: Membership) -> Membership:
    """Returns the route to a branch. Its other rows arrive once the server runs."""
    name = survivor.route.datacenter
    site = survivor.record.datacenters.get(name) if survivor.record else None
    if site is None or not is_plausible(site, time.time_ns()):
        return Membership()
    return Membership.of(*reported_by(proved, name, Membership.of(site), is_primary=False))


def _verified(copy: Membership) -> Membership:
    return replace(
        copy,
        generations=valid_generations(copy, copy, time.time_ns()),
        declarations=valid_declarations(Membership(), copy),
    )


class Search:
    """Calls servers with the certificate in `tls`, as the server that `hello` describes."""

    def __init__(
        self, tls: TlsContexts, hello: Hello, domain: str, egress: Egress = DIRECT
    ) -> None:
        self._connect = GatewayConnect(tls, GatewayTraffic(), egress=egress)
        self._hello = hello
        self._domain = domain
        self.failures: dict[SurvivorRoute, str] = {}
        """Why no server was reached on a route."""

    async def ask(self, routes: Iterable[SurvivorRoute], sent: Membership) -> list[Survivor]:
        """Tries all routes concurrently. The servers learn `sent`, and the rows in the hello."""
        attempts = (self._ask(route, sent) for route in routes)
        return list(filter(None, await run_concurrently("survivors", attempts)))

    async def _ask(self, route: SurvivorRoute, sent: Membership) -> Survivor | None:
        try:
            async with asyncio.timeout(TRANSFER_S):
                survivor = await self._exchange(route, sent)
        except (HopError, TimeoutError) as error:
            if isinstance(error.__cause__, TlsUnknownAuthorityError):
                return Survivor(route, "")  # not every later root is cross-signed
            self.failures[route] = error.reason if isinstance(error, HopError) else "no response"
            return None
        with suppress(ProconsulError, TimeoutError):
            peers = await self._call(route, methods.STATUS_PEERS)
            survivor.has_state = bool(peers)
            survivor.keys = await self._call(route, methods.ENROLMENT_GOSSIP_KEYS)
        return survivor

    async def _exchange(self, route: SurvivorRoute, sent: Membership) -> Survivor:
        async with aclosing(await self._dial(route, Purpose.MEMBERSHIP)) as stream:
            session = ExchangeSession(stream, is_caller=True)
            copies: list[Membership] = []
            with suppress(ProconsulError):  # a server closes the connection of one that it refuses
                await session.greet(self._hello, lambda _: None)
                await session.reconcile(Summary(sent), copies.append)
            return Survivor(route, stream.peer.key_id, _verified(copies[0]) if copies else None)

    async def _call[ResponseT](
        self, route: SurvivorRoute, method: Method[Any, ResponseT]
    ) -> ResponseT:
        async with (
            aclosing(await self._dial(route, Purpose.RPC_SINGLE)) as stream,
            asyncio.timeout(CONNECT_S),
        ):
            body = await RpcClientStream(stream, RESPONSE_BYTES_MAX).call(
                method.name, encode(Empty())
            )
        return await decode_response(method, body)

    async def _dial(self, route: SurvivorRoute, purpose: Purpose) -> PushStream:
        name = server_name(route.datacenter, self._domain)
        now = asyncio.get_running_loop().time()
        return await self._connect(route.address, name, purpose.alpn, now + CONNECT_S)
