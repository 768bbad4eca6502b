"""Endpoints on a real state without Raft, for the tests of each."""

import random
from collections.abc import Callable
from functools import cached_property
from types import SimpleNamespace
from typing import Any

from msgspec.structs import asdict

from proconsul.cluster.identity import Identity
from proconsul.cluster.router import AREA_WAN, Router
from proconsul.cluster.server_meta import ServerMeta
from proconsul.compat.releases import CONSUL_1_8, CONSUL_1_9, CONSUL_1_16, CONSUL_2_0_4, CONSUL_2_1, Release
from proconsul.domain.acl.authorizer import AllowAll, Authorizer, authorizer
from proconsul.domain.acl.names import NameScope
from proconsul.domain.acl.parsing import parse_rules
from proconsul.domain.catalog import types as c
from proconsul.domain.federation.membership import Membership
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.federation.primary.fence import WriteFence
from proconsul.federation.states.anti_entropy import FederationStateAntiEntropy
from proconsul.federation.states.endpoints import federation_states
from proconsul.rpc import methods
from proconsul.rpc.table import Call, EndpointTable, Method
from proconsul.runtime.scope import TaskScope
from proconsul.server.capabilities.replicas import ReplicaTracker
from proconsul.server.catalog.endpoints import catalog
from proconsul.server.config import ServerConfig
from proconsul.server.context import ServerContext
from proconsul.server.health.readiness import Readiness
from proconsul.server.kv.endpoints import key_value_store
from proconsul.server.operator.endpoints import operator
from proconsul.server.operator.status import RaftViews
from proconsul.server.sessions.endpoints import sessions
from proconsul.server.subsystem import Subsystem
from proconsul.telemetry.metrics import Metrics
from proconsul.wire.raft import RaftPeer, Suffrage
from tests.support.blocking import run_blocking
from tests.support.configs import changed, runtime_config
from tests.support.raft_in_memory import RaftInMemory

_DEFAULTS = runtime_config(
    "s1", rpc_advertise=("127.0.0.1", 8300), coordinate_update_period_s=0.001
)
_CONFIG = ServerConfig(**asdict(_DEFAULTS), lan=None)  # type: ignore[arg-type]
_CONSUL_BUILDS = {CONSUL_1_8: "1.8.7", CONSUL_1_9: "1.9.0", CONSUL_1_16: "1.16.4", CONSUL_2_0_4: "2.0.4", CONSUL_2_1: "2.1.0",}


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


async def _no_work(*_: object) -> None:
    """Replaces `AsyncMock`, which takes longer to create than the whole server."""


class ServerInMemory(ServerContext):
    """The real context of an established leader, with the real trackers and write fence.

    Only Raft, the network (`call`, `call_datacenter`), the wall clock and randomness are replaced.
    `settings` are the `values` of `changed`.
    """

    def __init__(
        self,
        datacenter: str = "dc1",
        primary: str = "dc1",
        raft: RaftInMemory | None = None,
        **settings: Any,
    ) -> None:
        self.raft: Any = raft or RaftInMemory()
        self.fsm = self.raft.fsm
        self.now_ns = 1_600_000_000_000_000_000
        self.readiness = Readiness(self.raft, lambda: None)
        self.readiness.became_whole()
        self.readiness.establish(established=True)
        self.router = Router(datacenter, random.Random(0))
        identity = Identity("s1", self.raft.peers[0].id, datacenter, primary)
        config = changed(_CONFIG, **{"identity": identity} | settings)
        replicas = ReplicaTracker(
            config.identity,
            self.raft,
            self.fsm.store,
            self.router,
            lambda _peers: self.router.servers(datacenter),
            lambda: self.is_branch,
        )
        super().__init__(
            config=config,
            metrics=Metrics(),
            store=self.fsm.store,
            raft=self.raft,
            readiness=self.readiness,
            scope=TaskScope("server"),
            call=self.call,
            call_datacenter=self.call_datacenter,
            replicas=replicas,
            fence=WriteFence,
        )
        self.rng = random.Random(0)

    def unix_ns(self) -> int:
        return self.now_ns

    async def call(self, method: Method, request: Any) -> Any:
        return await self._dispatch(method, request, AllowAll())

    async def call_datacenter(self, method: Method, datacenter: str, request: Any) -> Any:
        raise AssertionError(f"unexpected call of {method} in {datacenter}: {request}")

    @property
    def index(self) -> int:
        """The last index of the log. A test moves it when it writes to the state directly."""
        return self.raft.applied_index

    @index.setter
    def index(self, index: int) -> None:
        self.raft.applied_index = index

    def commit(self, type_: MessageType, request: Any) -> object:
        """Applies a command as a follower does, without the leader's checks. An error is returned."""
        return self.raft.commit(encode_command(type_, request))

    def run_beside(self, release: Release, datacenter: str = "") -> None:
        """Sets the release of the server s2 in a datacenter. In our own, which is the default, it votes."""
        datacenter = datacenter or self.datacenter
        build = _CONSUL_BUILDS.get(release, "")
        other = ServerMeta(
            "s2", "s2", datacenter, ("127.0.0.2", 8300), "i2", build,
            is_proconsul=not build, announced=None if build else release.capabilities,
        )  # fmt: skip
        self.router.add_server(AREA_WAN, other)
        if datacenter == self.datacenter:
            self.raft.peers[1:] = [RaftPeer(Suffrage.VOTER, other.id, "127.0.0.2:8300")]

    def confine(self) -> None:
        """Makes this datacenter a branch."""
        self.membership.learn(Membership(self.membership.roles.with_branch(self.datacenter)))

    @cached_property
    def subsystems(self) -> dict[str, Subsystem]:
        """The subsystems that need no other parts of a server."""
        network: Any = SimpleNamespace(
            witness=SimpleNamespace(respond=_no_work, has_left=lambda _: False),
            gossip=SimpleNamespace(lan=None, wan=None, describe=None),
            connections=None,
            router=self.router,
        )
        views = RaftViews(self.raft, lambda _peers: [])
        standing: Any = SimpleNamespace(report=_no_work, check_joining=_no_work)
        routes: Any = SimpleNamespace(runs_consul=lambda _datacenter: False)
        return {
            "catalog": catalog(self, None, list),
            "kv": key_value_store(self),
            "sessions": sessions(self, lambda: False),
            "operator": operator(self, self.raft, views, network, standing),
            "federation": federation_states(self, routes, FederationStateAntiEntropy(self), None),
        }

    @cached_property
    def table(self) -> EndpointTable:
        return EndpointTable(row for each in self.subsystems.values() for row in each.endpoints)

    def serve(self, *subsystems: Subsystem) -> None:
        """Adds the endpoints of further subsystems."""
        added = (endpoint for subsystem in subsystems for endpoint in subsystem.endpoints)
        self.table = EndpointTable([*self.table, *added])

    def handle(self, method: Method, request: Any, permissions: Authorizer | None = None) -> Any:
        """Returns the response of an endpoint synchronously. By default, the caller may do everything."""
        allowed = permissions if permissions is not None else AllowAll()
        return run_blocking(self._dispatch(method, request, allowed))

    async def _dispatch(self, method: Method, request: Any, permissions: Authorizer) -> Any:
        endpoint = self.table[method]
        if endpoint.prepare is not None:
            request = endpoint.prepare(request)
        return await endpoint.handler(request, Call(permissions, None))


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
            server.handle(
                methods.CATALOG_REGISTER,
                registration(node=node, service=service, check=check, node_meta={"zone": node}),
            )
    return server
