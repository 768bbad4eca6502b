"""A forwarder on a server whose leadership, routes and responses are set by the test."""

import asyncio
import random
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any

from proconsul.domain import errors
from proconsul.domain.acl.authorizer import EVERYTHING, Authorizer
from proconsul.domain.kv import types as kv
from proconsul.net.stream import PeerInfo
from proconsul.rpc import methods
from proconsul.rpc.dialer import Destination
from proconsul.rpc.forward import ForwardConfig, Forwarder
from proconsul.rpc.limits import RequestLimits
from proconsul.rpc.routing.outages import Outages
from proconsul.rpc.table import (
    Call,
    Cost,
    Empty,
    Endpoint,
    EndpointTable,
)
from proconsul.runtime.scope import TaskScope
from proconsul.settings.limits import Rates
from proconsul.telemetry.metrics import Metrics
from proconsul.util.errors import ProconsulError
from tests.support.gates import open_checks

HERE = kv.KeyRequest(datacenter="dc1", key="a")
THERE = kv.KeyRequest(datacenter="dc2", key="a")
WRITE = kv.KVSRequest(datacenter="dc2", op=kv.KV_SET, dir_ent=kv.DirEntry.of("a"))
LOCAL_WRITE = kv.KVSRequest(datacenter="dc1", op=kv.KV_SET, dir_ent=kv.DirEntry.of("a"))
RESPONSE = kv.IndexedDirEntries(index=7, entries=[kv.DirEntry.of("a")])
PEER = PeerInfo(("192.0.2.1", 99))


class LostError(ProconsulError):
    """The connection broke; `safe` if before anything was sent."""

    def __init__(self, *, safe: bool) -> None:
        super().__init__("EOF")
        self.safe_to_retry = safe


@dataclass
class FakeServer:
    """`Forwarding` by hand. `outcomes` are what `send` does, in turn; the last one repeats."""

    is_leader: bool = False
    is_leaving: bool = False
    heard: bool = True
    whole: bool = True
    led_by: Destination | None = None
    known: dict[str, list[Destination]] = field(default_factory=dict)
    names: set[str] = field(default_factory=set)
    outcomes: list[bytes | Exception] = field(default_factory=list)
    sent: list[tuple[Destination, str, bytes]] = field(default_factory=list)
    deadlines: list[float] = field(default_factory=list)
    permissions: dict[str, Authorizer] = field(default_factory=dict)
    """By token, where that is not the same for all."""
    failed: list[Destination] = field(default_factory=list)
    on_send: Callable[[], None] = lambda: None
    before_send: Callable[[Destination], Awaitable[object]] | None = None
    responds_to_pings: bool = True
    hung: str = ""
    """The node that answers no ping although others do."""
    answering_again: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.outages = Outages(
            TaskScope("test"), self.servers, self._ping, self.answering_again.append
        )

    async def _ping(self, to: Destination, _deadline: float) -> bool:
        return self.responds_to_pings and to.node != self.hung

    def is_whole(self) -> bool:
        return self.whole

    @property
    def request_limits(self) -> RequestLimits:
        return RequestLimits(Metrics(), lambda: self.is_leader, Rates())

    def heard_from_leader(self) -> bool:
        return self.heard

    def leader(self) -> Destination | None:
        return self.led_by

    def servers(self, datacenter: str) -> list[Destination]:
        return self.known.get(datacenter, [])

    def knows_datacenter(self, datacenter: str) -> bool:
        return datacenter in self.names

    def failed_server(self, to: Destination) -> None:
        self.failed.append(to)

    async def send(self, to: Destination, method: str, body: bytes, deadline: float) -> bytes:
        assert deadline > asyncio.get_running_loop().time()
        outcome = self.outcomes[min(len(self.sent), len(self.outcomes) - 1)]
        self.sent.append((to, method, body))
        self.deadlines.append(deadline)
        self.on_send()
        if self.before_send is not None:
            await self.before_send(to)
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    def resolve_token(self, token: str) -> Authorizer | None:
        if not self.permissions:
            return EVERYTHING
        return self.permissions.get(token)

    def discovery_token(self, _token: str) -> str:
        return ""

    def is_local_token(self, _token: str) -> bool:
        return False

    async def resolve_token_later(self, token: str) -> Authorizer:
        raise errors.AclNotFoundError


def server_at(node: str, datacenter: str = "dc1") -> Destination:
    return Destination(datacenter, node, ("127.0.0.1", 8300))


def new_forwarder(
    server: FakeServer,
    *,
    hold_s: float = 0.1,
    datacenter: str = "dc1",
    on_apply: Callable[[], None] = lambda: None,
    **options: Any,
) -> Forwarder:
    async def get(_request: Any, call: Call) -> Any:
        return RESPONSE

    async def apply(_request: Any, call: Call) -> Any:
        on_apply()
        return True

    async def roots(_request: Any, call: Call) -> Any:
        await asyncio.sleep(0)
        return Empty()

    table = EndpointTable(
        [
            Endpoint(methods.KVS_GET, Cost.POINT, get),
            Endpoint(methods.ACL_TOKEN_LIST, Cost.POINT, get),
            Endpoint(methods.KVS_APPLY, Cost.WRITE, apply),
            Endpoint(methods.FEDERATION_STATE_APPLY, Cost.WRITE, apply),
            Endpoint(methods.STATUS_PING, Cost.POINT, roots, needs_token=False),
        ]
    )
    config = ForwardConfig(datacenter, "dc1", hold_s)
    options = open_checks(server, gate=options.pop("gate", None)) | options
    return Forwarder(config, server, table, Metrics(), random.Random(0), **options)
