"""A primary and a secondary in memory, with the real endpoints, forwarding and leader routines.

Raft and the network are replaced by short random delays, so run this in virtual time.
"""

import asyncio
import random
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, nullcontext
from types import SimpleNamespace
from typing import Any
from uuid import UUID

import pytest

from proconsul.compat.releases import CONSUL_1_16, THIS_BUILD, Release
from proconsul.domain.acl import types as t
from proconsul.domain.error_decoder import remote_error
from proconsul.domain.mesh.config_entries.content import content
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.federation.primary.following import replication
from proconsul.federation.states.anti_entropy import FederationStateAntiEntropy
from proconsul.federation.states.endpoints import federation_states
from proconsul.federation.sync.endpoints import synchronisation
from proconsul.federation.sync.lists.endpoints import list_replication
from proconsul.federation.sync.publisher import ChangePublisher
from proconsul.mesh.ca.endpoints import certificate_authority
from proconsul.mesh.ca.handover import PROPAGATION_S
from proconsul.mesh.config_entries.endpoints import config_entries
from proconsul.mesh.intentions.endpoints import intentions
from proconsul.rpc import methods
from proconsul.rpc.dialer import Destination
from proconsul.rpc.forward import ForwardConfig, Forwarder
from proconsul.rpc.limits import RequestLimits
from proconsul.rpc.table import EndpointTable, Method
from proconsul.server.acl.endpoints import access_control
from proconsul.server.acl.source import resolver
from proconsul.server.routes import ServerRoutes
from proconsul.settings.acl import AclSettings, AclTokens
from proconsul.settings.limits import Rates
from proconsul.state.table import POLICIES, ROLES
from proconsul.util.errors import ProconsulError
from proconsul.util.steps import run_to_completion
from tests.support.endpoint_support import ServerInMemory
from tests.support.gates import open_checks
from tests.support.raft_in_memory import RaftInMemory

MASTER = "11111111-2222-3333-4444-555555555555"
RULES = 'acl = "write"\noperator = "write"\nservice_prefix "" { policy = "read" }\n'


class DelayedRaft(RaftInMemory):
    """Commits after a short random delay."""

    def __init__(self, pair: Pair, on_commit: Callable[[], None]) -> None:
        super().__init__(pair.new_id())
        self._pair = pair
        self._on_commit = on_commit

    async def apply(self, data: bytes, deadline: float) -> object:
        await self._pair.delay()
        result = await super().apply(data, deadline)
        self._on_commit()
        return result

    async def barrier(self, _deadline: float) -> None:
        await self._pair.delay()


class Datacenter(ServerInMemory):
    """The only server of a datacenter. It is also its own `Forwarding`."""

    is_leaving = False
    is_local_token = ServerRoutes.is_local_token
    discovery_token = ServerRoutes.discovery_token

    def __init__(self, pair: Pair, name: str) -> None:
        raft = DelayedRaft(pair, lambda: pair.on_commit(self))
        super().__init__(name, raft=raft, **pair.settings)
        context: Any = self
        self._context = context
        self._pair = pair
        if name != "dc1":
            self.run_beside(pair.primary_release, "dc1")
        self.request_limits = RequestLimits(self.metrics, lambda: True, Rates())
        self.outages = SimpleNamespace(
            error=lambda _name: None, fail_fast=lambda _to, **_options: nullcontext()
        )
        tokens = resolver(context)
        self.resolve_token = tokens.known
        self.resolve_token_later = tokens.resolve
        self._subsystems = [
            access_control(context, tokens),
            certificate_authority(context, None, tokens),
            config_entries(context),
            intentions(context),
            list_replication(context),
            federation_states(context, context, FederationStateAntiEntropy(context), None),
        ]
        self.loops = {kind: loop for s in self._subsystems for kind, loop in s.replicators.items()}
        self.publisher = ChangePublisher(context)
        self._sync = synchronisation(context, self.loops, self.publisher)
        serving = [*self._subsystems, self.subsystems["operator"], self._sync]
        serving.append(replication(context, self.loops))
        table = EndpointTable(endpoint for subsystem in serving for endpoint in subsystem.endpoints)
        settings = ForwardConfig(name, "dc1", 0.0, self.config.acl.enabled)
        self.forwarder = Forwarder(
            settings, context, table, self.metrics, self.rng, **open_checks(context, self.metrics)
        )
        self.call_datacenter = self.forwarder.call_datacenter
        self._tasks: list[asyncio.Future[None]] = []

    async def start(self) -> None:
        for subsystem in self._subsystems:
            if subsystem.prepare:
                await subsystem.prepare()
        is_primary = self.config.identity.is_primary
        routines = list(self._sync.routines(is_primary=is_primary).values())
        if not is_primary:
            routines.append(self.loops["federation-states"].run)
            routines += filter(None, (s.secondary_routines.get("ca") for s in self._subsystems))
        self._tasks = [asyncio.ensure_future(routine()) for routine in routines]

    async def stop(self) -> None:
        tasks, self._tasks = self._tasks, []
        for task in tasks:
            task.cancel()
        for task in (await asyncio.wait(tasks))[0] if tasks else ():
            assert task.cancelled(), task.result()

    def backup(self) -> tuple[int, list[bytes]]:
        return self.index, list(self.fsm.snapshot())

    def restore(self, backup: tuple[int, list[bytes]]) -> None:
        self.index = max(self.index, backup[0]) + 1
        self.fsm.restore(backup[1])

    def rows(self) -> dict[tuple[str, ...], Any]:
        """Returns the contents of all replicated rows, by kind and key."""
        store = self.store
        tables = self.store.tables
        rows: dict[Any, Any] = {key: content(row) for key, row in tables.config_entries.items()}
        for row in store.intentions.stored().value.rows:
            rows["intention", row.id] = row.source_name, row.destination_name, row.action
        for policy in run_to_completion(store.acl.all(POLICIES)).value:
            rows["policy", policy.id] = policy.name, policy.description, policy.rules
        for role in run_to_completion(store.acl.all(ROLES)).value:
            rows["role", role.id] = role.name, role.policies or None
        for token in run_to_completion(store.acl.tokens(local=False, global_=True)).value:
            links = token.policies or None, token.roles or None
            if self.config.acl.enable_token_replication:
                rows["token", token.accessor_id, token.secret_id] = token.description, links
        for name, state in tables.federation_states.items():
            rows["federation-state", name] = state.updated_at_ns
        if root := store.connect.active_root().value:
            rows["ca", "active"] = root.id, store.connect.config().value.cluster_id
        return rows

    def problems(self) -> dict[str, str]:
        return {
            kind: loop.status.problem.reason
            for kind, loop in self.loops.items()
            if loop.status.problem
        }

    async def rpc(self, method: Method, **fields: Any) -> Any:
        fields = {"datacenter": self.datacenter, "token": MASTER, **fields}
        return await self.call(method, method.request(**fields))

    async def write(self, kind: str, name: str, **fields: Any) -> None:
        entry = from_map({"Kind": kind, "Name": name, **fields})
        await self.rpc(methods.CONFIG_ENTRY_APPLY, op="upsert", entry=entry)

    async def delete(self, kind: str, name: str) -> None:
        await self.rpc(
            methods.CONFIG_ENTRY_DELETE, op="delete", entry=from_map({"Kind": kind, "Name": name})
        )

    async def deny(self, source: str, destination: str) -> None:
        row = ixn.Intention(source_name=source, destination_name=destination, action="deny")
        await self.rpc(methods.INTENTION_APPLY, op=ixn.CREATE, intention=row)

    async def new_token(self, rules: str, **fields: Any) -> tuple[str, t.ACLPolicy]:
        """Returns the secret of a token that has a new policy through a role, and that policy."""
        name = self._pair.new_id()
        policy = await self.rpc(
            methods.ACL_POLICY_SET, policy=t.ACLPolicy(name=name, rules=rules, **fields)
        )
        role = await self.rpc(
            methods.ACL_ROLE_SET, role=t.ACLRole(name=name, policies=[t.ACLLink(policy.id)])
        )
        token = await self.rpc(
            methods.ACL_TOKEN_SET, acl_token=t.ACLToken(roles=[t.ACLLink(role.id)])
        )
        return token.secret_id, policy

    # -- in place of the rest of a server

    def call(self, method: Method, request: Any) -> Any:
        if method == methods.CATALOG_LIST_DATACENTERS:
            return asyncio.sleep(0, ["dc1", "dc2"])
        return self.forwarder.call(method, request)

    def unix_ns(self) -> int:
        return time.time_ns()

    def is_whole(self) -> bool:
        return True

    heard_from_leader = is_whole

    def runs_consul(self, _datacenter: str) -> bool:
        return False

    def servers(self, datacenter: str) -> list[Destination]:
        return [Destination(datacenter, "s", ("127.0.0.1", 8300))]

    async def send(self, to: Destination, method: str, body: bytes, _deadline: float) -> bytes:
        if to.datacenter != "dc1":
            raise remote_error("connection refused")
        return await self._pair.to_primary(method, body)


class Pair:
    """Both datacenters and the network between them. `token` is the secondary's replication token."""

    _primary_release = THIS_BUILD

    def __init__(self, seed: int, acl: dict[str, Any], **settings: Any) -> None:
        self.rng = random.Random(seed)
        self.token = MASTER
        self.is_cut = False
        acl = {"enabled": True, "default_policy": "deny", "enable_token_replication": True, **acl}
        self.settings = {
            "acl": AclSettings(tokens=AclTokens(master=MASTER), **acl),
            "connect_enabled": True,
            "replication_token": lambda: self.token,
            **settings,
        }
        self.on_commit: Callable[[Datacenter], None] = lambda _datacenter: None
        self.on_response: Callable[[str, bytes], None] = lambda _method, _body: None
        self._in_flight: list[asyncio.Timeout] = []
        self.primary = Datacenter(self, "dc1")
        self.secondary = Datacenter(self, "dc2")

    @property
    def primary_release(self) -> Release:
        """With another one than this build, the secondary compares lists."""
        return self._primary_release

    @primary_release.setter
    def primary_release(self, release: Release) -> None:
        self._primary_release = release
        self.secondary.run_beside(release, "dc1")

    def new_id(self) -> str:
        return str(UUID(int=self.rng.getrandbits(128)))

    async def delay(self) -> None:
        await asyncio.sleep(self.rng.choice((0.001, 0.01, 0.1)))

    async def to_primary(self, method: str, body: bytes) -> bytes:
        await self.delay()
        if self.is_cut:
            raise remote_error("connection refused")
        peer: Any = SimpleNamespace(address=("127.0.0.1", 1))
        self._in_flight.append(connection := asyncio.timeout(None))
        try:
            async with connection:
                response = await self.primary.forwarder.dispatch(method, body, peer)
        except (ProconsulError, TimeoutError) as error:
            raise remote_error(str(error) or "connection reset") from error
        finally:
            self._in_flight.remove(connection)
        await self.delay()
        self.on_response(method, b"".join(response))
        return b"".join(response)

    def cut(self) -> None:
        self.is_cut = True
        for connection in self._in_flight:
            if not connection.expired():
                connection.reschedule(0)

    async def wipe_primary(self) -> None:
        """Starts the primary again with an empty data directory."""
        self.cut()
        await asyncio.sleep(1)
        await self.primary.stop()
        self.primary = Datacenter(self, "dc1")
        await self.primary.start()
        self.is_cut = False

    async def restart_secondary(self) -> None:
        """Replaces the secondary's leader by one that has only its snapshot."""
        await self.secondary.stop()
        backup = self.secondary.backup()
        self.secondary = Datacenter(self, "dc2")
        self.secondary.restore(backup)
        await self.secondary.start()

    async def converged(self, within_s: int = 10) -> None:
        """A new trust domain may take longer, because its root has to reach the proxies first."""
        domains = {
            getattr(dc.store.connect.config().value, "cluster_id", "")
            for dc in (self.primary, self.secondary)
        }
        for _ in range(within_s + (int(PROPAGATION_S) if len(domains - {""}) > 1 else 0)):
            await asyncio.sleep(1)
            if not self.secondary.problems() and self.secondary.rows() == self.primary.rows():
                return
        ours = self.secondary.rows()
        theirs = self.primary.rows()
        both = {key: (ours.get(key), theirs.get(key)) for key in ours | theirs}
        differing = {key: rows for key, rows in both.items() if rows[0] != rows[1]}
        raise AssertionError((self.secondary.problems(), differing))


@asynccontextmanager
async def federated(
    seed: int = 0, acl: dict[str, Any] | None = None, **settings: Any
) -> AsyncIterator[Pair]:
    """Yields a running pair. `acl` has fields of `AclSettings`, and `settings` of `ServerConfig`."""
    pair = Pair(seed, acl or {}, **settings)
    await pair.primary.start()
    await pair.secondary.start()
    try:
        await pair.converged()
        yield pair
    finally:
        await pair.secondary.stop()
        await pair.primary.stop()


@pytest.fixture(params=["changes", "lists"])
def both_ways(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Runs a test once with each way of replicating."""
    if request.param == "lists":
        monkeypatch.setattr(Pair, "_primary_release", CONSUL_1_16)
