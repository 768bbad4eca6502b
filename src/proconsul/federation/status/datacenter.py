"""One datacenter in the status report: the probes towards it, and the verdict that follows from them.

`Reachable` says whether this server's calls arrive. They may use an old connection, or go around the local
gateways, which the calls of services cannot. So a fault may stop calls to a reachable datacenter.
"""

import time
from collections.abc import Coroutine, Iterator, Sequence
from copy import replace
from functools import partial
from typing import Any

from proconsul.domain.diagnosis.causes import routes
from proconsul.domain.diagnosis.findings import Component, FaultPlace, Severity
from proconsul.domain.error_decoder import GossipEncryptionError, is_error
from proconsul.domain.errors import NoLeaderError
from proconsul.domain.federation.gateway_banner import banner_node_at
from proconsul.domain.federation.remedies import (
    investigate,
    look_there,
    recover_quorum,
    restart_agent,
    wait,
)
from proconsul.domain.federation.states import addresses, usable
from proconsul.domain.options import DCSpecificRequest
from proconsul.federation.status import faults
from proconsul.federation.status.blame import attribute_fault, blame_branch
from proconsul.federation.status.completion import of_health
from proconsul.federation.status.diagnosis import (
    Diagnosis,
    delayed_by,
    own_gateway,
    registered_fault,
    with_holders_remedy,
)
from proconsul.federation.status.failures import Failure, failure_of, is_silent
from proconsul.federation.status.health.outdated import probe_release
from proconsul.federation.status.health.verdict import inspect_all, with_findings
from proconsul.federation.status.packet_size import mtu_failure
from proconsul.federation.status.probe import GATEWAYS_MAX, FederationProber, ProbeOutcome
from proconsul.federation.status.probed_route import FoundBy, Probe, ProbedRoute, ProbeFinding
from proconsul.federation.status.relays import ObservedRoute, RelayDiagnosis
from proconsul.federation.status.rows import gateway_probe, state_summary, unusable_gateways
from proconsul.federation.status.vantage import Vantage, WanServer
from proconsul.federation.transport.locator import Gateway, GatewaySource
from proconsul.rpc import methods
from proconsul.rpc.dialer import Destination, DialStage
from proconsul.runtime.scope import gather_in_order, run_concurrently

GONE_AFTER_S = 24 * 3600.0
"""Only after this silence does a remedy mention the removal of a datacenter."""


class DatacenterStatus:
    """Call `probe` for this datacenter and for our own, and then `report`."""

    def __init__(
        self, server: Vantage, prober: FederationProber, name: str, members: list[WanServer]
    ) -> None:
        self._server = server
        self._prober = prober
        self._name = name
        self._members = members
        self._is_own = name == server.datacenter
        self._is_untrusted = name in server.branches and not self._is_own
        self._state = next((s for s in server.states if s.datacenter == name), None)
        published = (self._state and self._state.mesh_gateways) or ()
        self._registered = server.local_gateways if self._is_own else published
        self._group = faults.GatewayGroup(
            name,
            self._registered[:GATEWAYS_MAX],
            server.has_managed_ca,
            name in server.outbound_only,
        )
        self.route = ObservedRoute(self._group, server.next_hops(name))
        self._used: list[Gateway] = []
        self._gateways: list[Gateway] = []
        """Ours come first. If none of ours is used, they are the last ones, which explain the outage."""
        if server.locator is not None and server.connect is not None:
            self._used = server.gateways_to(name)
            found = sorted([*server.locator.unused(), *self._used], key=lambda g: not _is_local(g))
            self._gateways = found[:GATEWAYS_MAX]
        self._leader = ""
        self._whole_route = ProbeOutcome()
        self._has_low_mtu = False
        self._refusal: Failure | None = None
        self._through: dict[Gateway, ProbeOutcome] = {}
        self._servers: list[ProbeOutcome] = []

    async def is_away(self) -> bool:
        """Returns True if it is often offline, and nothing of it responds. It then needs no `probe`."""
        server = self._server
        always_probed = server.datacenter, server.primary_datacenter, *server.topology.relays
        if self._name in always_probed or self._name not in server.often_offline:
            return False
        return not await self._prober.gets_any_response(server, self._leading_gateways, self._name)

    def offline_row(self) -> ProbedRoute:
        """Returns the row of a datacenter that is away."""
        name = self._name
        reason = f"the datacenter {name} is offline, which is declared to be normal"
        remedy = routes.OFFLINE.remedy_for(datacenter=name)
        failure = Failure.at(DialStage.SNI, routes.OFFLINE, reason, remedy)
        row = failure.describe(self._blank(FoundBy.CALL, Severity.NOTE))
        return ProbedRoute(
            datacenter=name, branch=self._is_untrusted, offline=True, findings=(row,)
        )

    async def probe(self) -> None:
        """Probes the route of normal calls, each gateway and each server concurrently."""
        name = self._name
        prober = self._prober
        topology = self._server.topology
        ours = [*filter(_is_local, self._gateways)] if topology.relays else []
        calls: list[Coroutine[Any, Any, Any]] = [
            prober.timed(
                self._server.call, methods.STATUS_LEADER, DCSpecificRequest(datacenter=name)
            ),
            prober.permissions(self._server, name),
            prober.route_banners(ours, name),
            prober.has_low_mtu([] if self._is_own else self._leading_gateways, name),
            *(prober.gateway(gateway, name) for gateway in self._gateways),
            *(
                prober.server(Destination(name, m.node, m.address), reads_clock=m.serves_reports)
                for m in self._members
            ),
        ]
        first, self._refusal, banners, self._has_low_mtu, *rest = await run_concurrently(
            "federation-status", calls
        )
        self.route = self.route.with_banners(banners, topology)
        self._leader = first[0] or ""
        self._whole_route = first[1]
        self._through = dict(zip(self._gateways, rest, strict=False))
        stated = {gateway.address: outcome.banner for gateway, outcome in self._through.items()}
        obstacle = self._group.tunnel_obstacle(stated)
        self.route = replace(self.route, tunnel_obstacle=obstacle)
        self._servers = rest[len(self._gateways) :]
        # A spoke does not ping the servers of branches, so the probe gives their status.
        self._members = [
            replace(member, status="alive") if member.status == "none" and outcome.is_ok else member
            for member, outcome in zip(self._members, self._servers, strict=True)
        ]
        if self._is_own:
            for gateway, outcome in self._through.items():
                failure = own_gateway(gateway, outcome, self._group)
                failure = failure and replace(failure, gateway_of=name)
                self._through[gateway] = replace(outcome, failure=failure)

    async def report(self, home: DatacenterStatus, relays: RelayDiagnosis) -> ProbedRoute:
        """Returns the row, after the probes that depend on the first results."""
        members = self._members
        server = self._server
        if not server.inspects(self._name):
            return await self._routes_row(home, relays)
        reached = [m for m, outcome in zip(members, self._servers, strict=True) if outcome.is_ok]
        gateway = next((g for g, o in self._through.items() if o.is_ok and o.banner), None)
        row, results, outdated = await gather_in_order(
            self._routes_row(home, relays),
            inspect_all(server, self._prober, self._name, reached, gateway),
            probe_release(server, self._name, reached, self._prober.deadline),
        )
        are_current = bool(members) and all(member.serves_reports for member in members)
        is_recent = time.time() - server.last_seen.get(self._name, 0.0) < GONE_AFTER_S
        may_be_gone = not is_recent and home._local_failure(home) is None
        row = with_findings(
            row, server.beliefs(), results, expects_leader=are_current, may_be_gone=may_be_gone
        )
        if outdated:
            found = of_health(outdated, self._name, server.datacenter)
            row = replace(row, findings=(*row.findings, found))
        return row

    async def _routes_row(self, home: DatacenterStatus, relays: RelayDiagnosis) -> ProbedRoute:
        calls: list[Coroutine[Any, Any, Any]] = [
            self._ask_directly(),
            self._return_route(home),
            self._unreached(home),
            self._detour(relays),
        ]
        direct, inbound, unreached, detour = await run_concurrently("federation-status", calls)
        self._diagnose(home, direct, relays.outage(self._name))
        mtu = mtu_failure(home._name, self._name) if self._has_low_mtu else None
        unreached = mtu or unreached
        if unreached and (mtu or all(member.status == "alive" for member in self._members)):
            self._explain_timeouts(unreached)
        failure = mtu or self._verdict(home) or self._refusal
        problems = {p.cause: p for p in (*self._problems(home), inbound) if p and not failure}
        found = partial(self._finding, home)
        findings = [found(FoundBy.CALL, Severity.CRITICAL, failure)] if failure else []
        for problem in problems.values():
            found_by = FoundBy.RETURN_ROUTE if problem is inbound else FoundBy.ROUTE
            findings.append(found(found_by, Severity.CRITICAL, problem))
        warnings = None if mtu else unreached, None if failure else detour
        findings += (found(FoundBy.ROUTE, Severity.WARNING, each) for each in warnings if each)
        outcomes = list(self._member_outcomes(direct))
        findings += (
            found(probe.kind, Severity.WARNING, outcome.failure, probe, outcome.is_refused)
            for probe, outcome in outcomes
            if outcome.failure
        )
        return ProbedRoute(
            datacenter=self._name,
            reachable=failure is None,
            round_trip_ms=self._whole_route.round_trip_ms,
            via=self.route.via,
            primary=self._name == self._server.primary_datacenter,
            local=self._is_own,
            branch=self._name in self._server.branches,
            leader=self._leader,
            alive_servers=sum(m.status == "alive" for m in self._members),
            failed_servers=sum(m.status != "alive" for m in self._members),
            federation_state=state_summary(self._state) if self._state else None,
            unusable_gateways=tuple(unusable_gateways(self._registered)),
            probes=tuple(outcome.describe(probe) for probe, outcome in outcomes),
            findings=tuple(findings),
        )

    def _member_outcomes(
        self, direct: Sequence[tuple[Gateway, ProbeOutcome]]
    ) -> Iterator[tuple[Probe, ProbeOutcome]]:
        probe = partial(Probe, datacenter=self._name)
        for m, outcome in zip(self._members, self._servers, strict=True):
            server = probe(
                kind=FoundBy.SERVER, node=m.node, address=m.shown_address, status=m.status
            )
            yield server, outcome
        for gateway in self._gateways:
            yield (
                gateway_probe(self._server, self._name, gateway, self._used),
                self._through[gateway],
            )
        for gateway, outcome in direct:
            yield probe(kind=FoundBy.REMOTE_GATEWAY, address=str(gateway)), outcome

    def _finding(
        self,
        home: DatacenterStatus,
        found_by: FoundBy,
        severity: Severity,
        failure: Failure,
        probe: Probe | None = None,
        is_refused: bool = False,
    ) -> ProbeFinding:
        """Returns the row of a failure, with its fault. `is_refused` says that our own gateway caused it."""
        ours = {str(gateway): outcome.is_ok for gateway, outcome in home._through.items()}
        if self._is_untrusted and any(ours.values()) and not is_refused:
            failure = blame_branch(failure, self._name)
        fault = attribute_fault(
            failure, probe.address if probe else "", home._name, self._name, ours
        )
        row = failure.describe(self._blank(found_by, severity))
        return replace(row, target=probe.target if probe else "").with_fault(fault)

    def _blank(self, found_by: FoundBy, severity: Severity) -> ProbeFinding:
        here = self._server.datacenter
        return ProbeFinding(
            datacenter=self._name, seen_from=here, found_by=found_by, severity=severity
        )

    @property
    def _uses_gateways(self) -> bool:
        """False if servers were reached directly. Only connections through gateways use ALPN."""
        is_direct = self._is_own or any(o.peer and not o.peer.alpn for o in self._servers)
        return self._server.locator is not None and not is_direct

    @property
    def _leading_gateways(self) -> list[Gateway]:
        """Our own gateways that are in use, or else the remote ones that this server dials itself."""
        return ([*filter(_is_local, self._used)] or self._used)[:GATEWAYS_MAX]

    async def _detour(self, relays: RelayDiagnosis) -> Failure | None:
        """Returns the warning about a detour, after a probe of the direct link with large packets."""
        remote = addresses(usable(self._group.rows), wan=True)
        if self.route.via and self.route.dials_address and remote:
            node = banner_node_at(*remote[0])
            if await self._prober.has_low_mtu(self._leading_gateways, self._name, node):
                return relays.detour(self._name, mtu_failure(self._server.datacenter, self._name))
        return relays.detour(self._name)

    async def _ask_directly(self) -> list[tuple[Gateway, ProbeOutcome]]:
        """Probes the datacenter's gateways, or its last ones, if nothing came back through ours."""
        locator = self._server.locator
        is_open = any(
            o.failure and is_silent(o.failure) and not o.banner for o in self._through.values()
        )
        if self._is_own or locator is None or not (is_open and self.route.dials_address):
            return []
        healthy = addresses(usable(self._registered), wan=True)
        remote = [Gateway(address, GatewaySource.REPLICATED) for address in healthy]
        remote = (remote or locator.last_registered(self._name))[:GATEWAYS_MAX]
        if self._is_untrusted:
            reason = "servers do not dial the addresses that a branch has chosen"
            skipped = ProbeOutcome(Failure.at(DialStage.DIAL, routes.GATEWAY_SILENT, reason, ()))
            return [(gateway, skipped) for gateway in remote]
        calls = [self._prober.ping_through(g, self._name, is_brief=True) for g in remote]
        return list(zip(remote, await run_concurrently("federation-status", calls), strict=True))

    async def _unreached(self, home: DatacenterStatus) -> Failure | None:
        """Asks each of the datacenter's gateways for its banner, if it has several."""
        if self.route.via or not self.route.dials_address:
            return None
        rows = usable(self._group.rows)
        remote = addresses(rows, wan=True)
        ours = next((g for g, o in home._through.items() if o.is_ok and o.banner), None)
        has_banners = all(member.serves_reports for member in self._members)
        if not (ours and len(remote) > 1 and has_banners and self._uses_gateways):
            return None
        silent = await self._prober.unreached(ours, self._name, remote)
        group = replace(self._group, rows=[r for r in rows if r.best_address(wan=True) in silent])
        return group.unreached(self._server.datacenter, str(ours)) if silent else None

    def _explain_timeouts(self, unreached: Failure) -> None:
        def explained(outcome: ProbeOutcome) -> ProbeOutcome:
            return replace(outcome, failure=delayed_by(unreached, outcome.failure))

        self._whole_route = explained(self._whole_route)
        self._servers = [explained(outcome) for outcome in self._servers]
        self._through = {gateway: explained(o) for gateway, o in self._through.items()}

    async def _return_route(self, home: DatacenterStatus) -> Failure | None:
        """Asks the datacenter to dial us, since only it can test our WAN address and our firewall."""
        server = self._server
        name = self._name
        gateway = next((g for g, o in self._through.items() if o.is_ok), None)
        answering = zip(self._members, self._servers, strict=True)
        node = next((m.node for m, o in answering if m.serves_reports and o.is_ok), "")
        if not (gateway and node and self._uses_gateways) or home._local_failure(home):
            return None
        cause = await self._prober.dial_back(gateway, name, node, server.datacenter, server.node)
        if cause and self._group.maintenance and not usable(self._group.rows):
            reason = f"{name} cannot connect to us, because it uses none of its gateways"
            remedy = self._group.bring_back()
            failure = Failure.at(DialStage.NO_GATEWAY, routes.NO_GATEWAY, reason, remedy)
            return replace(failure, fault=FaultPlace(Component.GATEWAY, name))
        if cause and self._is_untrusted:
            reason = f"the branch {name} does not confirm that it can connect to us"
            return Failure.at(DialStage.SNI, routes.NO_RETURN_ROUTE, reason, look_there(name))
        if cause is routes.BEYOND_GATEWAY and self.route.has_link:
            ours = home._group
            if ours.is_outbound_only:
                stated = home.route.tunnel_obstacle or self.route.tunnel_obstacle
                return stated or ours.no_tunnel(self._group)
            is_hub = server.datacenter in (server.primary_datacenter, *server.topology.relays)
            return ours.no_return_route(name, is_hub=is_hub, is_branch=server.is_branch)
        if cause is routes.GOSSIP_KEY:
            return faults.gossip_keys_differ(server.datacenter, name, server.primary_datacenter)
        if cause is None:
            return None
        reason = f"the servers of {name} cannot connect to us through their gateways ({cause.code})"
        if cause is routes.RPC:
            reason = f"the route back from {name} could not be checked in time"
        return Failure.at(DialStage.SNI, routes.NO_RETURN_ROUTE, reason, look_there(name))

    def _diagnose(
        self,
        home: DatacenterStatus,
        direct: Sequence[tuple[Gateway, ProbeOutcome]],
        relayed: Failure | None,
    ) -> None:
        """Replaces the errors of gateways and servers with their causes."""
        server = self._server
        nodes = [m.node for m in self._members]
        has_banners = bool(nodes) and all(m.serves_reports for m in self._members)
        to_primary = server.next_hops(server.primary_datacenter)
        diagnosis = Diagnosis(
            server.node,
            server.datacenter,
            self._group,
            nodes,
            has_banners,
            direct,
            self._name == server.primary_datacenter,
            server.datacenter == server.primary_datacenter and server.beliefs().epoch > 0,
            relayed,
            self.route.next_hops,
            server.has_retired_root and not server.is_branch,  # A branch can readmit nobody.
            leads_to_primary=self._name in to_primary
            and server.primary_datacenter not in to_primary,
        )
        for gateway, outcome in () if self._is_own else self._through.items():
            at_home = home._through.get(gateway, ProbeOutcome()).failure
            is_vague = outcome.failure and (
                is_silent(outcome.failure) or outcome.failure.hop is DialStage.DIAL
            )
            is_ours = at_home and (is_vague or gateway not in self._used)
            failure = at_home if is_ours else diagnosis.gateway(gateway, outcome)
            self._through[gateway] = replace(outcome, failure=failure)
        through = list(self._through.values()) if self._uses_gateways else []
        for position, (node, outcome) in enumerate(zip(nodes, self._servers, strict=True)):
            if (failure := outcome.failure) is not None:
                unused = self._local_failure(home) if failure.cause is routes.NO_GATEWAY else None
                self._servers[position] = ProbeOutcome(
                    unused or diagnosis.server(node, failure, through)
                )
        if self._is_own:
            self._through = {
                gateway: with_holders_remedy(outcome, self._servers)
                for gateway, outcome in self._through.items()
            }

    def _local_failure(self, home: DatacenterStatus) -> Failure | None:
        """Returns why no gateway of ours leads to the datacenter, or None if one does."""
        local = {g: outcome.failure for g, outcome in self._through.items() if _is_local(g)}
        failure = next(iter(local.values()), None) if all(local.values()) else None
        locator = self._server.locator
        if locator is None or any(gateway in self._used for gateway in local):
            return failure
        why = locator.describe()
        remedy = home._group.restart()
        if stated := registered_fault(home._group):
            return stated
        if failure is not None:
            return replace(failure, reason=f"{failure.reason}; {why}")
        if drained := home._group.maintenance:
            why = f"no gateway of {home._name} is in use, because {drained[0].reason}"
            remedy = drained[0].remedy
        elif local:
            why += "; it answers when asked directly"
            remedy = investigate(
                "its Envoy runs, so correct its check or its registration, or wait for its next check"
            )
        return Failure.at(DialStage.NO_GATEWAY, routes.NO_GATEWAY, why, remedy)

    def _verdict(self, home: DatacenterStatus) -> Failure | None:
        """Returns the reason why the datacenter is not reachable, or None if it is."""
        server = self._server
        failure = self._whole_route.failure
        if failure is None and self._leader:
            return None
        failure = failure or failure_of(NoLeaderError())
        down = [m.node for m, o in zip(self._members, self._servers, strict=True) if not o.is_ok]
        if failure.cause is routes.NO_LEADER and down:
            return replace(
                failure, remedy=restart_agent(self._name, down) + recover_quorum(self._name)
            )
        if failure.cause in (routes.ACL, routes.NO_LEADER) or self._is_own:
            return failure
        join_error = server.join_errors.get(self._name, "")
        keys = faults.gossip_keys_differ(server.datacenter, self._name, server.primary_datacenter)
        if self._name in server.with_other_gossip_key or is_error(
            join_error, GossipEncryptionError
        ):
            return keys
        if not (self._members or self._state) and self._name in server.applicants:
            reason = (
                f"servers of {self._name} connect with valid certificates, but do not get into the WAN "
                "pool. Most likely they have another gossip key; the log of this server has the error"
            )
            return replace(keys, reason=reason)
        for outcomes in (
            self._servers,
            [self._through[g] for g in self._gateways if g in self._used],
        ):
            if outcomes and not any(outcome.is_ok for outcome in outcomes):
                return outcomes[0].failure
        if self._uses_gateways and not self._used:
            return self._local_failure(home)
        if self._members:
            if failure.cause is routes.RPC:
                failure = replace(failure, remedy=wait("new connections work"))
            return (self._uses_gateways and self._local_failure(home)) or failure
        return Failure.at(
            DialStage.UNKNOWN_DATACENTER,
            routes.UNKNOWN_DATACENTER,
            f"no server of {self._name} is in the WAN pool"
            + (f": {join_error}" if join_error else ""),
            look_there(self._name),
        )

    def _problems(self, home: DatacenterStatus) -> Iterator[Failure | None]:
        """Yields the faults that this server's own calls do not notice. The last one of each cause counts."""
        if self._name in self._server.with_other_gossip_key and not self._is_own:
            yield faults.gossip_keys_differ(home._name, self._name, self._server.primary_datacenter)
            return  # its gateways cannot register, so their faults follow from this one
        if self._uses_gateways:
            yield self._local_failure(home)
            if not any(outcome.is_ok for outcome in self._servers):
                yield next((outcome.failure for outcome in self._servers), None)
            yield from self._announced()
            yield self._group.lost_agent() if self._group.has_lost_agents else None
        if self._is_own and self._used:
            yield self._local_failure(home)
            yield self.route.tunnel_obstacle
        for outcome in self._through.values() if self._is_own else ():
            if outcome.failure and outcome.failure.cause is routes.GATEWAY_TOKEN:
                yield outcome.failure
        for member, outcome in zip(self._members, self._servers, strict=True):
            ours = home._name, self._server.node
            yield faults.clock_skew(ours, (self._name, member.node), outcome.clock_ahead_s)

    def _announced(self) -> list[Failure | None]:
        """Returns the faults in the banners. A configured address counts only if no other has a banner.

        It may still lead to a revoked gateway, whose fault is not that of the registered ones.
        """
        banners = {gateway: o.banner for gateway, o in self._through.items() if o.banner}
        current = [gateway for gateway in banners if gateway.source is not GatewaySource.CONFIGURED]
        return [self._group.announced(banners[gateway]) for gateway in current or banners]


def _is_local(gateway: Gateway) -> bool:
    return gateway.source is GatewaySource.CATALOG
