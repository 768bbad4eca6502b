"""Endpoints on a real state without Raft, for the tests of each."""

import asyncio
import random
from collections.abc import Callable
from types import MethodType, SimpleNamespace
from typing import Any

from msgspec.structs import asdict

from proconsul.cluster.identity import Identity
from proconsul.cluster.router import Router
from proconsul.compat.releases import CONSUL_1_8, THIS_BUILD
from proconsul.compat.servers import ServerRelease, ServerSet
from proconsul.domain.acl.authorizer import AllowAll, Authorizer, authorizer
from proconsul.domain.acl.names import NameScope
from proconsul.domain.acl.parsing import parse_rules
from proconsul.domain.catalog import types as c
from proconsul.domain.log.messages import IGNORE_UNKNOWN_TYPE_FLAG, MessageType, encode_command
from proconsul.federation.states.anti_entropy import FederationStateAntiEntropy
from proconsul.federation.states.endpoints import federation_states
from proconsul.rpc import methods
from proconsul.rpc.table import Call, EndpointTable, Method
from proconsul.runtime.scheduler import FairSemaphore
from proconsul.runtime.wakeup import Signal
from proconsul.server.catalog.endpoints import catalog
from proconsul.server.config import ServerConfig
from proconsul.server.context import LARGE_WRITES_MAX, ServerContext
from proconsul.server.health.stall import StallMonitor
from proconsul.server.kv.endpoints import key_value_store
from proconsul.server.membership_record.local_copy import MembershipTracker
from proconsul.server.operator.endpoints import operator
from proconsul.server.operator.status import RaftViews
from proconsul.server.replication.source import Primary
from proconsul.server.sessions.endpoints import sessions
from proconsul.server.sites.groups import GroupNames
from proconsul.server.writes.change_queue import ChangeQueue
from proconsul.server.writes.in_flight import WritesInFlight
from proconsul.server.writes.writers import Writers
from proconsul.settings.limits import BlockingLimits
from proconsul.state.errors import StateError
from proconsul.state.fsm import Fsm
from proconsul.state.store import Store
from proconsul.telemetry.metrics import Metrics
from proconsul.util.errors import ProconsulError
from proconsul.wire.raft import Configuration, RaftPeer, Suffrage
from tests.support.blocking import run_blocking
from tests.support.configs import runtime_config


class Only:
    """May do everything with names that begin with `ok`, and nothing else."""

    require = Authorizer.require
    denial = Authorizer.denial
    on_node = Authorizer.on_node

    def __getattr__(self, right: str) -> Callable[..., bool]:
        if right.endswith("_any"):
            return lambda *_prefix: True
        return lambda *names: bool(names) and names[0].startswith("ok")

    def key_scopes(self, prefix: str) -> list[NameScope]:
        return [NameScope(prefix, is_prefix=True)]


class RaftInMemory:
    """Raft with a single server. Records what operators change."""

    leader = ("i", "127.0.0.1:8300")
    last_index = 3
    last_term = 1
    last_contact_s = 0.0
    abstains = False

    def __init__(self) -> None:
        self.refuses = False
        self.removed: list[str] = []
        self.led_by: list[str | None] = []

    def configuration(self) -> tuple[Configuration, int]:
        return Configuration((RaftPeer(Suffrage.VOTER, *self.leader),)), 1

    async def remove_server(self, server_id: str, _deadline: float) -> None:
        if self.refuses:
            raise ProconsulError("not now")
        self.removed.append(server_id)

    async def leadership_transfer(self, _deadline: float, server_id: str | None) -> None:
        self.led_by.append(server_id)


async def _no_work(*_: object) -> None:
    """Replaces `AsyncMock`, which takes longer to create than the whole server."""


class ServerInMemory:
    """Stands for a `ServerContext`, with the subsystems that need no other parts of a server.

    Writes are committed synchronously.
    """

    def __init__(self) -> None:
        self.fsm = Fsm()
        self.index = 10
        self.stall = StallMonitor(RaftInMemory())
        self.metrics = Metrics()
        self.rng = random.Random(0)
        self._large_writes = FairSemaphore(LARGE_WRITES_MAX)
        self.write_slot = MethodType(ServerContext.write_slot, self)
        self.writers = Writers(WritesInFlight(self.consistent_read))
        self._locks = WritesInFlight(_no_work)
        self.replicas: Any = SimpleNamespace(
            refusal_among_ours=lambda *_: None, refusal_in_federation=lambda *_: None
        )
        address = ("127.0.0.1", 8300)
        identity = Identity("s1", "i", "dc1", "dc1")
        common = runtime_config(
            "s1", identity=identity, rpc_advertise=address, coordinate_update_period_s=0.001
        )
        self.config = ServerConfig(**asdict(common), lan=None)  # type: ignore[arg-type]
        self.datacenter = "dc1"
        self.blocking_limits = BlockingLimits()
        self.spawn: Any = lambda _name, work: asyncio.ensure_future(work)
        self.consistent = 0
        self.is_empty = False
        self.recovered_ms = 0
        self.restores = 0
        self.changes = ChangeQueue()
        self.is_branch = False
        self.is_leader = True
        self.refuses = 0
        self.raft: Any = RaftInMemory()
        context: Any = self
        self.primary_appeared = Signal()
        self.membership = MembershipTracker(self)
        self.groups = GroupNames(context)
        self.primary = Primary(context)
        network: Any = SimpleNamespace(
            witness=SimpleNamespace(respond=_no_work, has_left=lambda _: False),
            gossip=SimpleNamespace(lan=None, wan=None, describe=None),
            connections=None,
            router=Router("dc1", self.rng),
        )
        views = RaftViews(self.raft, lambda _peers: [])
        standing: Any = SimpleNamespace(report=_no_work, check_joining=_no_work)
        self.subsystems = {
            "catalog": catalog(context, None, list),
            "kv": key_value_store(context),
            "sessions": sessions(context),
            "operator": operator(context, self.raft, views, network, standing),
            "federation": federation_states(
                context, context, FederationStateAntiEntropy(context), None
            ),
        }
        self.table = EndpointTable(
            endpoint for subsystem in self.subsystems.values() for endpoint in subsystem.endpoints
        )

    @property
    def store(self) -> Store:
        return self.fsm.store

    def unix_ns(self) -> int:
        return 1_600_000_000_000_000_000

    put_record = ServerContext.put_record
    update_record = ServerContext.update_record
    set_flags = ServerContext.set_flags
    set_metadata = ServerContext.set_metadata

    def raft_servers(self) -> ServerSet:
        release = CONSUL_1_8 if self.has_consul_servers() else THIS_BUILD
        return ServerSet(self.datacenter, [ServerRelease("s2", release)])

    def has_consul_servers(self) -> bool:
        return False

    def runs_consul(self, _datacenter: str) -> bool:
        return False

    def contact(self) -> tuple[bool, int]:
        return True, 5

    async def consistent_read(self) -> None:
        self.consistent += 1

    def exclusively(self, key: Any) -> Any:
        return self._locks.exclusively(key)

    async def settled(self, _type: MessageType, _request: Any) -> None:
        """Nothing is ever in flight."""

    async def apply(
        self, type_: MessageType, request: Any, *, may_ignore: bool = False, encoded: bytes = b""
    ) -> Any:
        if self.refuses:
            self.refuses -= 1
            raise ProconsulError("not now")
        self.index += 1
        data = bytes((type_,)) + encoded if encoded else encode_command(type_, request)
        if may_ignore:
            data = bytes((data[0] | IGNORE_UNKNOWN_TYPE_FLAG,)) + data[1:]
        result = self.fsm.apply(self.index, data)
        if isinstance(result, StateError):
            raise result
        return result

    def call(self, method: Method, request: Any, permissions: Authorizer | None = None) -> Any:
        endpoint = self.table[method]
        if endpoint.prepare is not None:
            request = endpoint.prepare(request)
        call = Call(permissions if permissions is not None else AllowAll(), None)
        return run_blocking(endpoint.handler(request, call))  # type: ignore[arg-type]


def only_ok() -> Authorizer:
    return Only()


def authorizer_for(rules: str) -> Authorizer:
    """What a token with these rules may do."""
    return authorizer([parse_rules(rules)], default_allow=False)


def registration(**fields: Any) -> c.RegisterRequest:
    given = {"datacenter": "dc1", "node": "ok-node", "address": "10.0.0.1", **fields}
    return c.RegisterRequest(**given)


def filled() -> ServerInMemory:
    server = ServerInMemory()
    for node in ("ok-node", "other"):
        for name in ("ok-web", "db"):
            check = c.HealthCheck(
                check_id=f"{name}-up", name="up", status=c.PASSING, service_id=name
            )
            service = c.NodeService(id=name, service=name, port=80, tags=["v1"])
            server.call(
                methods.CATALOG_REGISTER,
                registration(node=node, service=service, check=check, node_meta={"zone": node}),
            )
    return server
