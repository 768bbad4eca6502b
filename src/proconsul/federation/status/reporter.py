"""Makes this server's report on the federation, and dials back for the reports of other servers.

`collector` makes the probes. It is loaded with the first request, since it costs memory.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Mapping
from copy import replace
from functools import cache, cached_property

from proconsul.cluster.server_members import server_of
from proconsul.compat.capabilities import Capability
from proconsul.domain.diagnosis.causes.replication import FAILS
from proconsul.domain.diagnosis.causes.routes import GOSSIP_KEY, UNKNOWN_DATACENTER
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.diagnosis.replication_errors import out_of_sync
from proconsul.domain.error_decoder import GossipEncryptionError, is_error
from proconsul.domain.federation.remedies import (
    investigate,
)
from proconsul.domain.federation.states import DialBackRequest, InspectRequest, ServerReport
from proconsul.domain.golang.json import to_json
from proconsul.domain.options import DCSpecificRequest
from proconsul.federation.primary.following import RETRY_S, by_reason, problems
from proconsul.federation.primary.promotion.endpoints import primary_status
from proconsul.federation.states.anti_entropy import FederationStateAntiEntropy
from proconsul.federation.status.coverage import EVERYWHERE, Coverage, neighbours
from proconsul.federation.status.obstacles import TunnelObstacles
from proconsul.federation.status.probed_route import FoundBy
from proconsul.federation.status.reports import Inspection
from proconsul.federation.status.status_report import FederationStatus
from proconsul.federation.status.vantage import Vantage, WanServer
from proconsul.federation.transport.gateway_connect import GatewayConnect, GatewayTraffic
from proconsul.federation.transport.gateway_federation import Federation
from proconsul.gossip.core.serf import MemberStatus
from proconsul.net.egress import DIRECT
from proconsul.net.tls_config import TlsContexts
from proconsul.rpc import methods
from proconsul.rpc.table import Call
from proconsul.runtime.scope import gather_in_order
from proconsul.runtime.single_flight import SingleFlight
from proconsul.runtime.workers import load
from proconsul.server.context import ServerContext
from proconsul.server.network import ServerNetwork
from proconsul.server.replication.replicator import Replicator
from proconsul.server.routes import ServerRoutes
from proconsul.server.standing.keeper import Standing
from proconsul.util.defaults import STATUS_S
from proconsul.util.errors import ProconsulError
lazy from proconsul.federation.status.collector import dial_back, gather
lazy from proconsul.federation.status.health.inspection import Inspector
lazy from proconsul.federation.status.kubernetes import Clusters

_INSPECTION = "proconsul.federation.status.health.inspection"
DIAL_BACK_FRESH_S = 1.0


class StatusReporter:
    """`replicators()` returns the loops of replication by kind. They are created after the reporter."""

    def __init__(
        self,
        context: ServerContext,
        network: ServerNetwork,
        routes: ServerRoutes,
        tls: TlsContexts | None,
        federation: Federation | None,
        publisher: FederationStateAntiEntropy,
        with_other_gossip_key: Callable[[], set[str]],
        replicators: Callable[[], Mapping[str, Replicator]],
        findings: Callable[[], list[Finding]],
        standing: Standing,
        unresponsive: Callable[[], set[str]],
        last_seen: Mapping[str, float],
        has_called_since: Callable[[str, float], bool],
    ) -> None:
        self.obstacles = TunnelObstacles(context, last_seen, has_called_since)
        self.agent_report: Callable[[str], Awaitable[FederationStatus]] | None = None
        """Makes the report of this server's agent for a token, which adds peerings and certificates."""
        self._has_called_since = has_called_since
        self._unresponsive = unresponsive
        self._last_seen = last_seen
        self.standing = standing
        self._context = context
        self._network = network
        self._routes = routes
        self._federation = federation
        self._publisher = publisher
        self._replicators = replicators
        self._findings = findings
        self._with_other_gossip_key = with_other_gossip_key
        # It has its own counters, so that a diagnosis does not change the metrics.
        self._connect = None
        if federation and tls:
            self._connect = GatewayConnect(tls, GatewayTraffic(), egress=federation.egress)
        self._dial_backs: dict[tuple[str, str], SingleFlight[str]] = {}
        self._shared = SingleFlight.of_task(
            "federation-status", self.probe, context.spawn, fresh_s=0.0
        )

    async def report(self, token: str) -> FederationStatus:
        """Returns the whole report. A follower asks the leader with the caller's `token`.

        Concurrent callers share the probes. Each probe is a connection, and other servers accept only 100
        from a gateway, including those that the federation needs.
        """
        shared, found = await gather_in_order(self._shared, self._replication_problems(token))
        report: FederationStatus = shared
        if report.replication and found is not None:
            report = replace(report, replication=replace(report.replication, is_checked=True))
            # The inspection reports a more precise cause, which then explains this one.
            primary = (report.primary_datacenter,)
            behind = (replace(each, cause=FAILS, depends_on=primary) for each in found)
            report = report.with_findings(FoundBy.OWN_SERVER, behind)
        return replace(report, promotion=primary_status(self._context))

    async def probe(
        self, coverage: Coverage = EVERYWHERE, *, is_quiet: bool = False
    ) -> FederationStatus:
        """Probes datacenters. Quiet probes change no routes and log nothing, so they can be repeated."""
        deadline = asyncio.get_running_loop().time() + STATUS_S
        await load(_INSPECTION)
        await load("proconsul.federation.status.collector")
        vantage = self._vantage(coverage, is_quiet=is_quiet)
        wan = self._network.gossip.wan
        report = await gather(vantage, list(self._servers()), deadline)
        return Clusters.of(vantage.states, wan.members() if wan else ()).adapt(report)

    async def inspect(self, request: InspectRequest, _call: Call) -> ServerReport:
        """Returns this server's part in the report of another one."""
        inspection = await self.inspection(is_quiet=request.is_quiet)
        inspection = replace(inspection, beliefs=inspection.beliefs.abridged(request))
        return ServerReport(to_json(inspection).decode())

    async def inspection(self, *, is_quiet: bool) -> Inspection:
        """Returns this server's beliefs and findings. Raises `ProconsulError`."""
        await load(_INSPECTION)
        return await self._inspector.inspect(is_quiet=is_quiet)

    def _silent_since(self, name: str) -> float | None:
        """Returns when a spoke that does not respond was last heard, in Unix seconds, or 0 if unknown here.

        It returns None if the site is unlikely to be switched off: it still calls us, or has never worked.
        """
        context = self._context
        roles = context.membership.roles
        is_spoke = name in roles.topology.spokes or roles.is_branch(name)
        primary = context.config.identity.primary_datacenter
        if not is_spoke or name == primary:
            return None
        if not neighbours(roles.topology, context.datacenter, primary, {name}):
            # We never hear from it. But a site without an open port cannot have a wrong address.
            return 0.0 if name in roles.outbound_only else None
        if not (seen_s := self._last_seen.get(name)):
            return None
        silence_s = context.unix_ns() / 1e9 - seen_s
        now = asyncio.get_running_loop().time()
        return None if self._has_called_since(name, now - silence_s) else seen_s

    def _obstacle(self, name: str) -> Finding | None:
        """Returns why an outbound-only site cannot open tunnels, if our own records show that."""
        if name not in self._context.membership.roles.outbound_only:
            return None
        # A site that is away may have replaced its root meanwhile.
        is_away = self._silent_since(name) is not None
        expired = None if is_away else self.obstacles.root_expired(name)
        return self.obstacles.relay_moved(name) or expired

    @cached_property
    def _inspector(self) -> Inspector:
        locator = self._federation.locator if self._federation else None
        return Inspector(
            self._context, self._network, locator, self._replicators, self._findings, self.standing
        )

    async def dial_back(self, request: DialBackRequest, _call: Call) -> str:
        """Returns the cause for which our gateways do not lead to the requesting server, or "".

        Callers need no token. Only known servers are dialled, each at most once a second.
        """
        await load("proconsul.federation.status.collector")
        datacenter = request.source_datacenter
        key = datacenter, request.source_node
        federation = self._federation
        join_error = federation.join_errors.get(datacenter, "") if federation else ""
        if is_error(join_error, GossipEncryptionError):
            return GOSSIP_KEY.code
        if not self._is_known(*key):
            return UNKNOWN_DATACENTER.code
        if key not in self._dial_backs:
            known = self._dial_backs.items()
            spawn = self._context.spawn
            self._dial_backs = {name: work for name, work in known if self._is_known(*name)}
            self._dial_backs[key] = SingleFlight.of_task(
                "dial-back", lambda: dial_back(self._vantage(), *key), spawn, DIAL_BACK_FRESH_S
            )
        return await self._dial_backs[key]

    def _is_known(self, datacenter: str, node: str) -> bool:
        wan = self._network.gossip.wan
        if wan is not None and wan.member(f"{node}.{datacenter}"):
            return True
        return any(row.node == node for row in self._network.router.servers(datacenter))

    def _vantage(self, coverage: Coverage = EVERYWHERE, *, is_quiet: bool = False) -> Vantage:
        context = self._context
        federation = self._federation
        identity = context.config.identity
        replicator = self._replicators()["federation-states"]
        dialer = federation.probe_dialer() if federation and is_quiet else self._network.dialer
        roots = context.membership.current.trust.roots
        return Vantage(
            node=identity.node_name,
            datacenter=identity.datacenter,
            primary_datacenter=identity.primary_datacenter,
            domain=identity.domain,
            is_leader=context.is_leader,
            has_managed_ca=context.config.agent_ca.enabled,
            states=context.store.federation.all().value,
            local_gateways=context.store.catalog.mesh_gateways().value,
            call=context.call,
            dialer=dialer,
            locator=federation.locator if federation else None,
            connect=self._connect,
            is_silent=lambda datacenter: self._routes.outages.error(datacenter) is not None,
            join_errors=federation.join_errors if federation else {},
            with_other_gossip_key=self._with_other_gossip_key(),
            applicants=federation.applicants() if federation else (),
            replication=None if identity.is_primary else replicator.status,
            replication_token=context.config.replication_token(),
            publishing_error=self._publisher.last_error,
            listed={row.datacenter for row in context.membership.refresh().members()},
            beliefs=cache(lambda: self._inspector.beliefs()),  # noqa: PLW0108 - it is loaded on demand
            send=self._routes.send,
            is_quiet=is_quiet,
            topology=context.membership.current.roles.topology,
            runs_consul=self._routes.runs_consul,
            has_retired_root=bool(roots) and roots[0].generation > 1,
            branches=context.membership.roles.branches,
            covered=lambda names: coverage.select(
                context.membership.roles, identity.datacenter, identity.primary_datacenter, names
            ),
            outbound_only=context.membership.roles.outbound_only,
            often_offline=context.membership.roles.often_offline,
            unresponsive=self._unresponsive(),
            last_seen=self._last_seen,
            obstacle=self._obstacle,
            silent_since=self._silent_since,
            egress=federation.egress if federation else DIRECT,
        )

    def _servers(self) -> Iterator[WanServer]:
        """Yields the servers of all datacenters, those of this one with their addresses in the LAN.

        Unverified servers and the statuses in gossip are included, because the report diagnoses them.
        """
        gossip = self._network.gossip
        verified = gossip.servers()
        found = {name: (server.meta, server.member.status) for name, server in verified.items()}
        for member in (*gossip.lan.members(), *(gossip.wan.members() if gossip.wan else ())):
            meta = server_of(member)
            if meta and (meta.datacenter == self._context.datacenter) == (meta.name == meta.node):
                name = f"{meta.node}.{meta.datacenter}"
                if name in verified and member.status is MemberStatus.FAILED:
                    found[name] = verified[name].meta, member.status
                elif gossip.may_exist(meta.datacenter):
                    found.setdefault(name, (meta, member.status))
        found |= {meta.name: (meta, status) for meta, status in gossip.listed.statuses().items()}
        for meta, status in found.values():
            reports = meta.has(Capability.REPORTS)
            yield WanServer(
                meta.node,
                meta.datacenter,
                meta.address,
                str(status),
                reports,
            )

    async def _replication_problems(self, token: str) -> list[Finding] | None:
        """Returns None in the primary, and if the leader runs Consul and cannot report."""
        context = self._context
        leader = self._routes.leader()
        router = self._network.router
        meta = router.server_at(context.datacenter, leader.address) if leader else None
        if context.config.identity.is_primary or (meta and not meta.has(Capability.REPORTS)):
            return None
        loops = self._replicators()
        if context.is_leader:
            return _diagnosed(await problems(context, loops), context.datacenter)
        request = DCSpecificRequest(datacenter=context.datacenter, token=token)
        try:
            async with asyncio.timeout(2 * RETRY_S):
                reasons = await context.call(methods.INTERNAL_REPLICATION_PROBLEMS, request)
        except (ProconsulError, TimeoutError) as error:
            reason = f"the leader did not report: {str(error) or 'deadline exceeded'}"
            finding = out_of_sync(sorted(loops), context.datacenter, reason)
            return [replace(finding, remedy=investigate("run this on the leader"))]
        return _diagnosed(reasons, context.datacenter)


def _diagnosed(reasons: Mapping[str, str], datacenter: str) -> list[Finding]:
    """Returns a finding for each distinct reason, given the reason of each kind."""
    return [out_of_sync(kinds, datacenter, reason) for reason, kinds in by_reason(reasons).items()]
