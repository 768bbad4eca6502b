"""The core of a client agent: a member of the LAN pool that sends its calls to one of the servers."""

import asyncio
import logging
import random
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import suppress
from functools import partial
from operator import eq
from typing import Any, cast

import msgspec

from proconsul.acl.remote_rows import Environment
from proconsul.acl.resolver import TokenResolver
from proconsul.acl.token_rows import NothingKnown
from proconsul.agent.call_limit import CallLimit
from proconsul.agent.certificates import Use, agent_certificate
from proconsul.agent.server_calls import ServerCalls
from proconsul.cluster.copies.exchange import introduce
from proconsul.cluster.pools import GossipSettings, make_pool
from proconsul.cluster.role_hints import FETCH_S, RoleHints
from proconsul.cluster.router import AREA_LAN, Router
from proconsul.cluster.server_backoff import ServerBackoff
from proconsul.cluster.server_members import server_of
from proconsul.cluster.server_meta import ServerMeta
from proconsul.cluster.tags import client_tags, lan_merge
from proconsul.config.reload import with_reloaded
from proconsul.config.runtime import RuntimeConfig
from proconsul.domain import errors
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.base import encode
from proconsul.domain.catalog.definitions import DefinitionError
from proconsul.domain.federation.promotion import RolesRequest
from proconsul.domain.federation.roles import Promotion
from proconsul.domain.operator.types import SnapshotRequest, SnapshotResponse
from proconsul.domain.options import DCSpecificRequest
from proconsul.gossip.core.serf import MemberEvent, MemberEventKind
from proconsul.gossip.core.serf.clusters import CLIENT_TAG
from proconsul.gossip.pool import GossipPool, PoolEvent
from proconsul.gossip.transport import SocketTransport
from proconsul.net.tls_config import TlsConfig, TlsContexts
from proconsul.reads.leader_route import LeaderRoute
from proconsul.reads.views.health import HealthViews
from proconsul.reads.views.route import ViewRoute
from proconsul.rpc import methods
from proconsul.rpc.admission import decode_response
from proconsul.rpc.caller import with_options
from proconsul.rpc.client.direct_dialer import DirectDialer
from proconsul.rpc.client.pool import ConnectionPool
from proconsul.rpc.dependencies import Dependencies
from proconsul.rpc.dialer import Destination, HopError
from proconsul.rpc.etag import ConditionalReader
from proconsul.rpc.snapshot_stream import SnapshotBody, SnapshotRelay
from proconsul.rpc.table import Method
from proconsul.runtime.loops import LoopThread
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.workers import load
from proconsul.settings.agent import AgentConfig
from proconsul.telemetry.metrics import Metrics
from proconsul.util.address import Address, host_port
from proconsul.util.errors import ProconsulError
lazy from proconsul.enrolment.agent_ca.server_keys import ServerKeys
lazy from proconsul.federation.status.status_report import FederationStatus
lazy from proconsul.federation.transport.gateway_federation import Federation

log = logging.getLogger("proconsul.client")

PING_S = 3.0
MEASURE_S = 5.0
RETAG_S = 5.0
"""Limits the broadcasts that forged tags of servers can cause."""
REJOIN_S = 1.0
REJOINS_MAX = 16
"""About this many clients of a datacenter try to rejoin a failed server in each `REJOIN_S`."""
LAN_SNAPSHOT = "serf/local.snapshot"
_HEALTH: Method = methods.HEALTH_SERVICE_NODES


class ClientCore:
    """Implements `agent.core.AgentCore` by asking the servers of the datacenter."""

    def __init__(
        self,
        config: RuntimeConfig,
        lan: GossipSettings,
        tls: TlsConfig,
        metrics: Metrics,
        limit: CallLimit,
    ) -> None:
        self.config = config
        self.metrics = metrics
        self.limit = limit
        self.on_lan_event: Callable[[PoolEvent], None] = lambda _event: None
        identity = config.identity
        secured = tls.has_ca or tls.has_certificate or config.auto_encrypt.tls
        self.tls = TlsContexts(tls) if secured else None
        self._rng = random.SystemRandom()
        self.router = Router(identity.datacenter, self._rng)
        self.router.add_area(AREA_LAN)
        dialer = DirectDialer(self.tls, identity.domain, config.addresses.rpc_bind[0])
        self._snapshots = SnapshotRelay(dialer)
        self._gossip = LoopThread("gossip")
        """Gossip has a thread of its own, so that other members get responses even if this agent is busy."""
        self.lan = self._lan_pool(lan)
        self._backoff = ServerBackoff(
            identity.datacenter, self.router, dialer, self.lan.member_count
        )
        self.pool = ConnectionPool(
            self._backoff, metrics, batches=True, consul_version=self.router.consul_version
        )
        self.wan: GossipPool | None = None
        self.federation: Federation | None = None
        self._scope = TaskScope("client")
        leader = LeaderRoute(identity.datacenter, self.router, self.pool, self.lan.member_count)
        self._calls = ServerCalls(
            config=config,
            router=self.router,
            pool=self.pool,
            backoff=self._backoff,
            metrics=metrics,
            limit=limit,
            scope=self._scope,
            leader=leader,
        )
        self._call = self._calls.call
        self.reader: ConditionalReader = self._calls
        self._failed_servers: dict[str, str] = {}
        """The gossip addresses of the servers that have failed and not left, by name."""
        self._hints = {"role-hints": RoleHints(self._fetch_primary)}
        self.server_keys = None
        if config.agent_ca.enabled and self.tls and config.data_path:
            source = config.addresses.rpc_bind[0]
            self.server_keys = keys = ServerKeys(
                identity=identity,
                tls=self.tls,
                pool=self.pool,
                data_dir=config.data_path,
                source=source,
            )
            self._hints["server-keys"] = keys.hints
        self._promotion = Promotion()
        self._server_changed = asyncio.Event()
        self.acl = self._token_resolver()
        self.views: HealthViews | None = None
        if config.use_streaming_backend:
            fetch = partial(self._query_servers, methods.HEALTH_SERVICE_NODES)
            route = ViewRoute(identity.datacenter, self.router, self.pool, leader, self._backoff)
            self.views = HealthViews(
                datacenter=identity.datacenter,
                route=route,
                fetch=fetch,
                scope=self._scope,
                limits=config.blocking,
                members=self.lan.member_count,
                hold_s=config.performance.rpc_hold_timeout_s,
            )

    def _lan_pool(self, lan: GossipSettings) -> GossipPool:
        config = self.config
        return make_pool(
            settings=lan,
            transport=SocketTransport(*lan.bind),
            tags=client_tags(config.identity, config.advertise_reconnect_timeout_s),
            merge=lan_merge(config.identity),
            on_event=self._event,
            log_name="serf.lan",
            snapshot=config.data_path / LAN_SNAPSHOT if config.data_path else None,
            rejoin_after_leave=config.rejoin_after_leave,
            metrics=self.metrics,
            own=self._gossip,
        )

    def _token_resolver(self) -> TokenResolver:
        datacenter = self.config.identity.datacenter
        environment = Environment(
            datacenter=datacenter,
            acl_datacenter=datacenter,  # its servers know the local tokens, too
            call=self.call,
            spawn=self._scope.spawn,
            monotonic=time.monotonic,
            unix_ns=time.time_ns,
            metrics=self.metrics,
        )
        return TokenResolver(self.config.acl, NothingKnown(), environment, may_be_disabled=True)

    async def start(self) -> None:
        """Bind and become a member."""
        await self.lan.start()
        _ = self._scope.supervise("router", self._rebalance)
        _ = self._scope.supervise("leader-route", self._calls.leader.run)
        _ = self._scope.supervise("metrics", self._measure)
        _ = self._scope.supervise("rejoin", self._rejoin)
        _ = self._scope.supervise("cluster-tag", self._follow_cluster)
        _ = self._scope.supervise("acl-cache", self.acl.watch_remote_rows)
        for name, hints in self._hints.items():
            _ = self._scope.supervise(name, hints.run)

    async def _fetch_primary(self, server: Destination, _digest: str) -> None:
        method = methods.FEDERATION_ROLES
        deadline = asyncio.get_running_loop().time() + FETCH_S
        body = await self.pool.rpc(server, method.name, encode(RolesRequest()), deadline)
        response = await decode_response(method, body)
        if response.roles.latest >= self._promotion:
            self._promotion = response.roles.latest
            self.config.identity.primary_datacenter = response.primary

    async def _rejoin(self) -> None:
        """Looks for the failed servers while none is alive.

        A server that has lost its data knows no members, and Serf would only try it every 30 s.
        """
        while True:
            await asyncio.sleep(REJOIN_S)
            if namesakes := self.lan.take_namesakes():
                self._introduce_copies(namesakes)
                await self._follow_successors(namesakes)
            caller, self.lan.last_caller = self.lan.last_caller, ""
            if caller and not self.is_ready():
                await self._call_back(caller)
            if self.is_ready() or not self._failed_servers:
                continue
            if self._rng.random() * self.lan.member_count() < REJOINS_MAX:
                with suppress(ProconsulError):
                    await self.lan.join([self._rng.choice(list(self._failed_servers.values()))])

    async def _call_back(self, host: str) -> None:
        """Joins an unknown caller, which may be our server with both a new address and new gossip keys.

        Only an enrolled machine does so. It takes the keys only from a listed server, over mutual TLS.
        """
        if self.lan.refresh_keys and all(row.address[0] != host for row in self.lan.members()):
            with suppress(ProconsulError):
                await self.lan.join([host])

    def _introduce_copies(self, namesakes: dict[str, Address]) -> None:
        """Two copies of a sole server have no third server through which they could meet."""
        if self._rng.random() * self.lan.member_count() >= REJOINS_MAX:
            return
        for server in self.router.servers(self.config.identity.datacenter):
            known = self.lan.member(server.name)
            claimed = namesakes.get(server.name)
            if known and claimed and server.is_proconsul:
                _ = self._scope.spawn("copies", introduce(self.lan, known.address, claimed))

    async def _follow_successors(self, namesakes: dict[str, Address]) -> None:
        """Gossip ignores a second server of one name, which may prove that it has replaced the first.

        If the first one regains the name before the join, the join reports the conflict again.
        """
        if not self.server_keys:
            return
        for server in self.router.servers(self.config.identity.datacenter):
            claimed = namesakes.get(server.node)
            if claimed and await self.server_keys.is_replaced(server.destination, claimed[0]):
                log.warning(
                    "a replaced server is still in gossip, stop it: server=%s address=%s successor=%s",
                    server.node, server.address[0], claimed[0],
                )  # fmt: skip
                with suppress(ProconsulError):
                    await self.lan.exclude(partial(eq, server.node))
                    await self.lan.exclude(lambda _name: False)
                    self._failed_servers[server.node] = host_port(claimed)  # until it has joined
                    await self.lan.join([host_port(claimed)])

    async def _measure(self) -> None:
        while True:
            self.lan.measure()
            if self.views is not None:
                self.metrics.gauge("consul.streaming.views", self.views.count)
            await asyncio.sleep(MEASURE_S)

    async def _rebalance(self) -> None:
        await self.router.rebalance_forever(self.pool, PING_S, self.lan.member_count)

    async def leave(self) -> None:
        """Leave the pool."""
        await self.lan.leave()

    async def aclose(self) -> None:
        """Stop immediately. Idempotent."""
        if self._gossip.has_ended:
            return
        await self._scope.aclose()
        await self.lan.shutdown()
        await self.pool.aclose()
        await self._gossip.stop()

    def _event(self, event: PoolEvent) -> None:
        if isinstance(event, MemberEvent):
            for hints in self._hints.values():
                hints.members_changed(event)
            for member in event.members:
                server = server_of(member)
                if server is None or server.datacenter != self.config.identity.datacenter:
                    continue
                self._server_changed.set()
                self._leave_replica(server, event.kind)
                self._failed_servers.pop(member.name, None)
                if event.kind is MemberEventKind.FAILED:
                    self._failed_servers[member.name] = host_port(member.address)
                if event.kind in (MemberEventKind.JOIN, MemberEventKind.UPDATE):
                    log.info("adding server: server=%s", member.name)
                    self.router.add_server(AREA_LAN, server)
                    self.pool.moved(server.destination)
                else:
                    log.info("removing server: server=%s", member.name)
                    self.router.remove_server(AREA_LAN, server)
                    self._calls.leader.failed(server)
                self._backoff.reset(server.node)
        self.on_lan_event(event)

    def _leave_replica(self, server: ServerMeta, kind: MemberEventKind) -> None:
        """Moves the blocking queries off a replica that has failed or fallen behind."""
        known = self.router.server_at(server.datacenter, server.address)
        is_unusable = kind is MemberEventKind.FAILED or not server.offers_reads
        if known and known.offers_reads and is_unusable:
            self.pool.abort(known.destination)

    async def _follow_cluster(self) -> None:
        """Announces the servers' cluster, so that an unrelated one ignores rumours of this agent."""
        while True:
            await self._server_changed.wait()
            self._server_changed.clear()
            cluster = self.lan.cluster()
            if self.is_ready() and cluster != self.lan.local().tags.get(CLIENT_TAG, ""):
                with suppress(ProconsulError):  # a forged tag may be too long
                    await self.lan.update_tags({CLIENT_TAG: cluster})
                await asyncio.sleep(RETAG_S)

    def call[RequestT, ResponseT](
        self, method: Method[RequestT, ResponseT], request: RequestT
    ) -> Coroutine[Any, Any, ResponseT]:
        """Returns the response from a view if the request allows that, or else from a server."""
        if self.views is not None and method is _HEALTH:
            return cast("Coroutine[Any, Any, ResponseT]", self.views.read(cast("Any", request)))
        return self._query_servers(method, request)

    async def _query_servers[RequestT, ResponseT](
        self, method: Method[RequestT, ResponseT], request: RequestT
    ) -> ResponseT:
        """Returns the response of a server. Tries others for as long as `rpc_hold_timeout`.

        A query does not block again after a failure: the next server may have been restored from a backup,
        where the same index stands for other data. At a restore, Consul's servers end a query early with the
        old result. Such a query is repeated without blocking.
        """
        if not (known := getattr(request, "min_query_index", 0)):
            return await self._call(method, request)
        clock = asyncio.get_running_loop().time
        wait_ends = clock() + (getattr(request, "max_query_time_ns", 0) / 1e9 or 300.0)
        response = await self._call(method, request)
        if getattr(response, "index", 0) == known and clock() < wait_ends:
            return await self._call(method, with_options(request, min_query_index=0))
        return response

    def rpc[RequestT, ResponseT](
        self, method: Method[RequestT, ResponseT], request: RequestT
    ) -> Coroutine[Any, Any, ResponseT]:
        """Does the same as `call`, which counts every call against `limits.rpc_rate`."""
        return self.call(method, request)

    def try_rpc[RequestT, ResponseT](
        self, method: Method[RequestT, ResponseT], request: RequestT
    ) -> ResponseT | None:
        """Returns the response if a current view has it."""
        if self.views is None or method is not _HEALTH:
            return None
        return cast("ResponseT | None", self.views.try_read(cast("Any", request)))

    def counts_calls(self) -> bool:
        """Returns True if `limits.rpc_rate` is set."""
        return self.limit.is_set

    def contact_if_unchanged(self, dependencies: Dependencies) -> tuple[bool, int] | None:
        """Returns the age of the views. The server ends or replaces a view whose permissions change."""
        request = dependencies.request
        contact = None if self.views is None else self.views.contact(request.datacenter)
        if contact is None or dependencies.authorizer is None:
            return contact
        # With `?cached`, `Age` is 0 only with a leader, and the view keeps the permissions for an outage.
        try:
            is_same = self.acl.known(request.token) is dependencies.authorizer
        except ProconsulError:
            return None
        return contact if is_same and contact[0] else None

    @staticmethod
    def state_version() -> None:
        """There is no state."""
        return

    async def snapshot(
        self, request: SnapshotRequest, body: AsyncIterator[bytes]
    ) -> tuple[SnapshotResponse, SnapshotBody]:
        """Saves or restores the state of all servers. Tries servers until one can be reached."""
        self.limit.admit()
        failure: ProconsulError = errors.NoServersError()
        for server in self.router.servers(self.config.identity.datacenter):
            try:
                return await self._snapshots.call(server.destination, request, body)
            except HopError as error:
                failure = error
                self.router.failed(server)
        raise failure

    def reconfigure(self, config: AgentConfig) -> None:
        """Applies those of the settings that a reload may change."""
        self.config = with_reloaded(self.config, config)

    @staticmethod
    def is_alone() -> bool:
        """A client always needs a server."""
        return False

    def is_ready(self) -> bool:
        """Whether a server is known."""
        return bool(self.router.servers(self.config.identity.datacenter))

    def certificates(self) -> list[Use]:
        """The certificate between agents."""
        return agent_certificate(self.tls)

    async def federation_status(self, token: str, _authorizer: Authorizer) -> FederationStatus:
        """Returns the report of one of the servers. Raises `ProconsulError`."""
        request = DCSpecificRequest(datacenter=self.config.identity.datacenter, token=token)
        try:
            report = await self.call(methods.FEDERATION_STATUS, request)
        except errors.UnknownMethodError:
            raise DefinitionError(
                "this client's server runs Consul: run this on a server of proconsul"
            ) from None
        await load("proconsul.federation.status.status_report")
        return msgspec.json.decode(report.document, type=FederationStatus)

    def share_status(self, _report: Callable[[str], Awaitable[FederationStatus]]) -> None:
        """Does nothing, because nobody asks a client."""

    def stats(self) -> dict[str, dict[str, str]]:
        """For `consul info`."""
        known = len(self.router.servers(self.config.identity.datacenter))
        acl = "enabled" if self.config.acl.enabled else "disabled"
        return {
            "consul": {"server": "false", "known_servers": str(known), "acl": acl},
            "serf_lan": self.lan.stats(),
        }
