"""Asks the surviving servers of a federation for their membership record and gossip keys (ADR 40).

The snapshot's record is not sent, since the command may still fail.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterable, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from msgspec.structs import replace

from proconsul.domain.base import encode
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.recovery import GossipKeys
from proconsul.domain.federation.server_names import server_name
from proconsul.federation.membership.protocol import ExchangeSession, Hello, Summary
from proconsul.federation.transport.gateway_connect import GatewayConnect, GatewayTraffic
from proconsul.net.stream import PushStream
from proconsul.net.tls_config import TlsContexts
from proconsul.net.tls_errors import TlsUnknownAuthorityError
from proconsul.rpc import methods
from proconsul.rpc.admission import decode_response
from proconsul.rpc.client.connection import RpcClientStream
from proconsul.rpc.dialer import HopError, Purpose
from proconsul.rpc.table import Empty, Method, ResponseT
from proconsul.runtime.scope import run_concurrently
from proconsul.server.membership_validation import valid_generations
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

    def is_excluded_by(self, record: Membership) -> bool:
        """Returns True if a copy says that this server was revoked, or that its datacenter was removed."""
        rows = [row for row in record.machines.values() if row.key_id == self.key_id]
        return bool(rows) and not any(map(record.is_active, rows))


def trusted_survivors(survivors: Sequence[Survivor], known: Membership) -> list[Survivor]:
    """Returns the survivors that no copy excludes. If two exclude each other, neither is trusted."""
    left = [survivor for survivor in survivors if not survivor.is_excluded_by(known)]
    copies = [survivor.record for survivor in left if survivor.record]
    return [survivor for survivor in left if not any(map(survivor.is_excluded_by, copies))]


def _verified(copy: Membership) -> Membership:
    return replace(copy, generations=valid_generations(copy, copy, time.time_ns()))


class Search:
    """Calls servers with the certificate in `tls`, as the server that `hello` describes."""

    def __init__(self, tls: TlsContexts, hello: Hello, domain: str) -> None:
        self._connect = GatewayConnect(tls, GatewayTraffic())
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

    async def _call(self, route: SurvivorRoute, method: Method[Any, ResponseT]) -> ResponseT:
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
