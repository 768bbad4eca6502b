"""An agent: everything that one machine does, around a core that is a server or a client.

`Agent` connects the parts and starts and stops them. HTTP, DNS and xDS use the parts directly.
"""

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from proconsul.agent.access import AgentAccess
from proconsul.agent.certificate_reporter import CertificateReporter
from proconsul.agent.certificates import CertificateWatch
from proconsul.agent.checks.probes import check_tls
from proconsul.agent.coordinates import CoordinateSender
from proconsul.agent.core import AgentCore
from proconsul.agent.events import FiredEvent, UserEvents
from proconsul.agent.local_state import LocalState
from proconsul.agent.membership import AgentMembership
from proconsul.agent.self_check import SelfChecker
from proconsul.agent.self_view import program_stats, self_view
from proconsul.agent.services.configured import ConfiguredDefinitions
from proconsul.agent.services.guarded import GuardedRegistrations
from proconsul.agent.services.registrations import Registrations
from proconsul.agent.services.resumption import Resumption
from proconsul.agent.sync.anti_entropy import AntiEntropy
from proconsul.agent.sync.catalog_writer import NodeIdentity
from proconsul.agent.tokens import KIND_BY_URL, AgentTokenKind, AgentTokens
from proconsul.agent.traffic_reporter import TrafficReporter
from proconsul.cluster.restarts import announce_stop, has_running_proxy
from proconsul.cluster.server_members import server_of
from proconsul.cluster.tags import NEW_LEADER_EVENT
from proconsul.config.debug_config import debug_config
from proconsul.config.reload import with_reloaded
from proconsul.config.runtime import RuntimeConfig
from proconsul.domain.acl.authorizer import NOBODY
from proconsul.domain.catalog.definitions import CheckDefinition, ServiceDefinition
from proconsul.domain.errors import AclNotFoundError, PermissionDeniedError
from proconsul.gossip.core.serf import MemberEvent, MemberEventKind, QueryEvent, UserEvent
from proconsul.gossip.pool import PoolEvent
from proconsul.mesh.ca.leaf import LeafManager
from proconsul.mesh.connect import AgentConnect
from proconsul.reads.agent_cache.cache import Cache
from proconsul.runtime.clock import SystemClock
from proconsul.runtime.scope import TaskScope
from proconsul.settings.agent import AgentConfig
from proconsul.telemetry.metrics import Metrics
from proconsul.util.errors import ProconsulError
lazy from proconsul.agent.remote_exec import RemoteExec
lazy from proconsul.federation.status.status_report import FederationStatus

log = logging.getLogger("proconsul.agent")

FIRST_PROBES_S = 0.5
"""A restarted agent looks at its services before it tells the catalog anything about them."""
FLUSH_S_MAX = 5.0
"""How long a stopping agent waits until the files of its registrations are written."""


class Agent:
    """One running agent. `await start(...)`, then it lives until `stopped` is set.

    `local` is what is registered here, `access` what a token may see and do, `guarded` the changes that HTTP
    clients may make, `membership` the gossip pools, and `connect` the mesh. `rpc` and `try_rpc` ask servers.
    """

    def __init__(
        self,
        settings: RuntimeConfig,
        metrics: Metrics,
        core: AgentCore,
        tokens: AgentTokens,
        reload: Callable[[], Awaitable[None]],
    ) -> None:
        """`reload()` reads the configuration again."""
        self.settings = settings
        self._debug_config: Mapping[str, Any] = {}
        """`settings` as `self_info` shows them; empty until it is called."""
        self.metrics = metrics
        self.core = core
        self.tokens = tokens
        self._reload = reload
        self._rng = random.SystemRandom()
        self._clock = SystemClock()
        self.scope = TaskScope("agent")
        """Owns the tasks that stop with the agent."""
        self._synchronising: asyncio.Task[None] | None = None
        self._departing: asyncio.Task[None] | None = None
        self.stopped = asyncio.Event()
        """Set once the agent was told to leave: the process ends."""
        # Calls of HTTP and DNS clients are frequent, so they go directly to the core.
        self.rpc = core.rpc
        self.try_rpc = core.try_rpc
        self.reader = core.reader
        self.state_version = core.state_version
        self.snapshot = core.snapshot
        self.contact_if_unchanged = core.contact_if_unchanged
        self.counts_calls = core.counts_calls
        core.on_lan_event = self._lan_event
        self._make_registrations()
        self._make_mesh()
        identity = settings.identity
        self.membership = AgentMembership(identity.datacenter, core, self.access)
        self.events = UserEvents(
            identity.node_name,
            lambda: self.local.services().values(),
            None if settings.disable_remote_exec else self._execute,
        )

    def _make_registrations(self) -> None:
        """What is registered here, who may change it, and how it reaches the catalog."""
        settings = self.settings
        core = self.core
        tokens = self.tokens
        node = settings.identity.node_name
        self.local = LocalState(
            node, settings.checks.update_interval_s, discard_output=settings.checks.discard_output
        )
        self.access = AgentAccess(node, core.acl, tokens, self.local)
        self.anti_entropy = AntiEntropy(
            node=NodeIdentity.of(settings),
            state=self.local,
            caller=core.call,
            tokens=tokens,
            rng=self._rng,
            interval_s=settings.ae_interval_s,
            cluster_size=core.lan.member_count,
        )
        self.registrations = Registrations(
            settings=settings,
            state=self.local,
            caller=core.call,
            tokens=tokens,
            scope=self.scope,
            rng=self._rng,
            clock=self._clock,
            resolve=self.access.try_authorizer,
            tls=check_tls(settings, core.tls),
        )
        self._resumption = Resumption(
            settings.data_path, self.local, self.registrations.exposed, self._clock
        )
        self.configured = ConfiguredDefinitions(
            self.registrations, self.local, lambda: self.tokens.registration
        )
        self.guarded = GuardedRegistrations(
            identity=settings.identity,
            registrations=self.registrations,
            state=self.local,
            access=self.access,
            settled=self.anti_entropy.settled,
            rpc=self.rpc,
            has_managed_ca=settings.agent_ca.enabled,
        )

    def _make_mesh(self) -> None:
        """Certificates, and the cache that holds the mesh's roots and intentions."""
        identity = self.settings.identity
        core = self.core
        self.cache = Cache(
            rpc=core.rpc,
            scope=self.scope,
            rng=self._rng,
            metrics=self.metrics,
            options=self.settings.cache,
            resolve=self.access.try_authorizer,
            views=core.views,
        )
        leaves = LeafManager(
            datacenter=identity.datacenter,
            caller=core.call,
            cache=self.cache,
            scope=self.scope,
            rng=self._rng,
            wall=self._clock.wall,
        )
        self.connect = AgentConnect(
            identity=identity,
            cache=self.cache,
            leaves=leaves,
            authorizer=self.access.authorizer,
            rpc=core.rpc,
            default_intention_policy=core.acl.settings.default_intention_policy,
        )
        self.certificates = CertificateWatch(
            self.metrics, settings=self.settings.telemetry.certificate
        )
        core.share_status(self.federation_status)
        self.certificates.uses += core.certificates()
        self.self_checker = SelfChecker(
            identity=identity,
            core=core,
            tokens=self.tokens,
            local=self.local,
            leaves=leaves,
            scope=self.scope,
        )
        self.proxy_problems: Callable[[], dict[str, list[str]]] = dict
        """Returns what the connected Envoys of this node lack, by proxy ID. The xDS server sets it."""
        self.envoy_versions: Callable[[], set[tuple[int, ...]]] = set
        """Returns the versions of these Envoys. The xDS server sets it, too."""
        self.traffic = TrafficReporter(
            identity=identity,
            call=core.call,
            tokens=self.tokens,
            local=self.local,
            scope=self.scope,
        )
        self._certificate_reporter = CertificateReporter(
            node=identity.node_name,
            core=core,
            uses=self.certificates.uses,
            leaves=leaves,
            scope=self.scope,
        )

    def reconfigure(self, config: AgentConfig) -> None:
        """Applies those of the settings that a reload may change."""
        settings = self.settings = with_reloaded(self.settings, config)
        self._debug_config = {}
        self.registrations.reconfigure(settings)
        self.cache.reconfigure(settings.cache)
        self.anti_entropy.reconfigure(settings.catalog_meta)

    async def redefine(
        self, services: Sequence[ServiceDefinition], checks: Sequence[CheckDefinition]
    ) -> None:
        """Applies the services and checks of a reloaded configuration. Raises `ProconsulError`."""
        await self.registrations.in_order(partial(self.configured.apply, services, checks))

    # -- life ------------------------------------------------------------------------------

    async def start(
        self,
        services: Sequence[ServiceDefinition],
        checks: Sequence[CheckDefinition],
        restore_devices: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        """Start the core, then everything around it. Raises `ProconsulError`, `OSError`.

        `services` and `checks` are those of the configuration.
        """
        await self.core.start()
        with self.registrations.resuming(self._resumption.read()):
            await self.configured.apply(services, checks)
            if restore_devices is not None:
                await restore_devices()
            self.registrations.restore()
        supervise = self.scope.supervise
        _ = supervise("resumption", self._resumption.run)
        self._synchronising = supervise("anti-entropy", self._synchronise)
        _ = supervise("reap-critical", self._remove_critical)
        _ = supervise("certificates", self.certificates.run)
        if not self.settings.disable_coordinates:
            sender = CoordinateSender(
                settings=self.settings,
                lan=self.core.lan,
                caller=self.core.call,
                rng=self._rng,
                tokens=self.tokens,
            )
            _ = supervise("coordinates", sender.run)

    async def prepare_restart(self, *, then_leaves: bool) -> bool:
        """Asks the servers to keep the node healthy for a while, if one of its proxies is running.

        Returns True if they will. With `then_leaves`, they deregister it unless the agent returns.
        """
        if self._departing is not None or self.settings.data_path is None:
            return False
        await self._resumption.save()
        services = self.local.services().values()
        if not await has_running_proxy(services, self.settings.addresses.advertise):
            return False
        return await announce_stop(self.core.lan, then_leaves=then_leaves)

    async def leave(self, token: str) -> None:
        """Leave gracefully and return when that is done, so that the request can be answered."""
        await self.access.require_agent_write(token)
        await self.depart()

    def depart(self) -> asyncio.Task[None]:
        """Leave gracefully, in a task; sets `stopped` when done."""
        if self._departing is None:
            loop = asyncio.get_running_loop()
            self._departing = self.scope.spawn("leave", self._leave())
            # This runs after the callers that wait for the task, so that they can still answer.
            self._departing.add_done_callback(lambda _: loop.call_soon(self.stopped.set))
        return self._departing

    async def _leave(self) -> None:
        if self._synchronising is not None:
            # Otherwise this node could register itself again after the leader has deregistered it.
            self._synchronising.cancel()
        try:
            await self.core.leave()
        except (ProconsulError, TimeoutError) as error:
            log.error("error during leave: %s", error)

    async def aclose(self) -> None:
        """Stop everything."""
        self.cache.close()
        await self.scope.aclose()
        with suppress(OSError):  # a timeout, or an error that has been logged
            await asyncio.wait_for(self.registrations.flushed(), FLUSH_S_MAX)
        await self.core.aclose()

    async def _synchronise(self) -> None:
        deadline = self._clock.monotonic() + FIRST_PROBES_S
        while (  # noqa: ASYNC110 - results come from many places, once in a process's life
            not self.registrations.first_results() and self._clock.monotonic() < deadline
        ):
            await asyncio.sleep(0.01)
        await self.anti_entropy.run()

    async def _remove_critical(self) -> None:
        while True:
            await asyncio.sleep(self.settings.checks.reap_interval_s)
            await self.registrations.in_order(self.registrations.remove_critical)

    def _lan_event(self, event: PoolEvent) -> None:
        if isinstance(event, UserEvent) and event.name == NEW_LEADER_EVENT:
            # The leader, or its whole datacenter, may come from an older state than we knew.
            self.anti_entropy.trigger_staggered()
        if isinstance(event, UserEvent):
            self.events.receive(event)
        if isinstance(event, QueryEvent):
            self._certificate_reporter.handle_query(event)
            self.traffic.handle_query(event)
            if self.settings.agent_ca.enabled:
                self.self_checker.handle_query(event)
        if not isinstance(event, MemberEvent):
            return
        joined = event.kind is MemberEventKind.JOIN
        if joined and any(server_of(m) is not None for m in event.members):
            self.anti_entropy.server_joined()

    def _execute(self, event: FiredEvent) -> None:
        """Run the command that an operator sent with this event."""
        runner = RemoteExec(self.settings.identity, self.core.call, self.tokens)
        _ = self.scope.spawn("remote-exec", runner.run(event))

    # -- what operators ask of an agent ----------------------------------------------------

    async def self_info(self, token: str) -> Mapping[str, Any]:
        """`Config`, `DebugConfig`, `Coord`, `Member`, `Stats`, `Meta`, and `xDS` if it is served."""
        await self.access.require_agent_read(token)
        self._debug_config = self._debug_config or debug_config(self.settings)
        return self_view(self.settings, self._debug_config, self.core.lan, self.stats())

    def stats(self) -> dict[str, dict[str, str]]:
        """What `consul info` prints."""
        own = {**self.local.stats(), **self.registrations.runner.stats()}
        return {"agent": own, **program_stats(), **self.core.stats()}

    async def require_verifiable(self, token: str) -> None:
        """Raises a `PermissionDeniedError` that says why, if no server can check the token.

        The caller is not authenticated, so it learns the name of the cause, but no nodes or addresses.
        An awaited server is named, though, because no token can be checked until it returns.
        """
        try:
            if not await self.access.is_unverifiable(token):
                return
        except AclNotFoundError:
            if self.core.stats()["consul"].get("leader_addr") == "":  # Its state may be incomplete.
                await self._diagnose_outage(token)  # noqa: ASYNC120 - a cancelled call needs no error
            raise
        identity = self.settings.identity
        cause = await self._diagnose_outage(token)
        raise PermissionDeniedError(
            f"no token can be checked, because the servers of {identity.primary_datacenter} are not "
            f"reachable{cause}. For the remedy: on a server of {identity.datacenter}, run `proconsul "
            "federation status -token <recovery token>`. That is `acl.tokens.agent_recovery` in its "
            "configuration, which `setup` saves in /etc/proconsul/tokens/recovery. If there is none, "
            "set it to a random secret and restart the agent"
        )

    async def _diagnose_outage(self, token: str) -> str:
        """Returns " (CAUSE)" if the primary fails. Raises `PermissionDeniedError` for an awaited server."""
        if not self.settings.server:  # Its servers could not check the token either.
            return ""
        try:
            rows = (await self.core.federation_status(token, NOBODY)).routes.values()
        except ProconsulError:
            return ""
        if awaited := next((row.awaited for row in rows if row.local), None):
            raise PermissionDeniedError(
                f"no token can be checked, because {awaited.reason}. What to do: {awaited.remedy}"
            )
        return "".join(f" ({row.failure.cause})" for row in rows if row.primary and row.failure)

    async def federation_status(self, token: str) -> FederationStatus:
        """Returns the state of the federation. On a client, it is the report of one of its servers."""
        await self.require_verifiable(token)
        authorizer = await self.access.require_federation_read(token)
        report = await self.core.federation_status(token, authorizer)
        if not self.settings.server:
            return report
        await self.certificates.look()  # One may have just been renewed.
        return report.with_certificates(self.certificates.report())

    async def reload(self, token: str) -> None:
        """Read the configuration again. Raises `ProconsulError`."""
        await self.access.require_agent_write(token)
        await self._reload()

    async def set_token(self, name: str, token: str) -> bool:
        """Replace one of the agent's own tokens; False if there is none of that name."""
        kind = KIND_BY_URL.get(name)
        if kind is None:
            return False
        changed = await self.tokens.replace(kind, token)
        if changed and kind is AgentTokenKind.REGISTRATION:
            await self.registrations.in_order(self.configured.apply_token)
        if changed and kind in (AgentTokenKind.DEFAULT, AgentTokenKind.AGENT):
            self.anti_entropy.trigger_full()
        log.info("Updated agent's ACL token: token=%s", name)
        return True
