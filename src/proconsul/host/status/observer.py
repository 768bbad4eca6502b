"""Asks this machine's agent, with the machine's own tokens. A request that fails becomes a value, too."""

from collections.abc import Callable
from copy import replace
from functools import partial
from pathlib import Path

import msgspec

from proconsul.agent.tokens import AgentTokenKind
from proconsul.client import ApiError, Client, models
from proconsul.client.access import access_in
from proconsul.client.model import Model
from proconsul.diagnostics.edge.report import EdgeReport
from proconsul.diagnostics.overview.server_rows import Overview
from proconsul.domain.catalog.types import API_GATEWAY
from proconsul.domain.diagnosis.site_report import FindingsReport
from proconsul.domain.mesh.call.access import CallAccess
from proconsul.domain.mesh.call.arrival import proxy_filter
from proconsul.domain.mesh.source_names import with_datacenter
from proconsul.domain.operator.scheduled_snapshots import parse_name
from proconsul.federation.status.reports import ProbeReport
from proconsul.federation.status.status_report import FederationStatus
from proconsul.host.installed import Installed
from proconsul.host.services import (
    declared,
    definition,
    hosts_file,
    missing,
    ports,
    service_options,
    service_tokens,
)
from proconsul.host.services.definition import DeclaredUpstream, Definition
from proconsul.host.status.entrance import observe_entrance
from proconsul.host.status.links import cut_datacenters
from proconsul.host.status.observations import (
    MachineObservations,
    ObservedLinks,
    ObservedRegistrations,
    ObservedService,
    ObservedTarget,
    ObservedUpstream,
    Unobserved,
)
from proconsul.host.status.system import describe_machine, observe_system

QUICK_S = 3.0
LINKS_S = 60.0
"""Enough for the probes of 200 datacenters."""
REPORT_S = 20.0


def observe(machine: Installed) -> MachineObservations:
    """Returns what `status` evaluates. Raises `OSError` or `ProconsulError` for unreadable files."""
    local = describe_machine(machine)
    adopted = declared.read_state(machine).adopted
    added = [row for row in definition.read_all(machine.folder) if row.id not in adopted]
    system = observe_system(machine, local.roles, added)
    observer = _AgentObserver(machine)
    agent = observer.member() if system.fence is None else Unobserved("the agent is fenced")
    leader = agent if isinstance(agent, Unobserved) else _attempt(observer.leader)
    present = {service.id for service in added}
    lacking = [service for service in missing.read(machine) if service.id not in present]
    known = partial(
        MachineObservations,
        machine=local,
        system=system,
        agent=agent,
        leader=leader,
        missing=lacking,
        entrance=observe_entrance(machine),
    )
    if isinstance(leader, Unobserved) or not leader:  # Other requests would only time out.
        skipped = Unobserved("the agent has no leader")
        can_explain = leader == "" and machine.config.server
        return known(
            registrations=skipped,
            links=_attempt(observer.links) if can_explain else skipped,
            services=[ObservedService(service, skipped) for service in added],
            snapshots=_snapshot_files(machine, skipped),
        )
    links = _attempt(observer.links)
    cut = cut_datacenters(links, local.datacenter)
    registrations = _attempt(observer.registrations)
    return known(
        registrations=registrations,
        edge=_attempt(partial(observer.edge, registrations, links)),
        links=links,
        sites=_attempt(partial(observer.sites, links)) if machine.config.server else None,
        services=[observer.service(service, added, cut) for service in added],
        snapshots=_attempt(observer.servers) if machine.config.snapshot_agent.enabled else None,
    )


def findings_reader(machine: Installed) -> Client:
    """Returns a client with the one token of a server that reads both `operator` and all services."""
    return machine.agent(AgentTokenKind.REPLICATION, REPORT_S)


def to_report[T](response: Model, kind: type[T]) -> T:
    """Returns a response as the struct from which the agent made it. Raises `ApiError`."""
    try:
        return msgspec.convert(response.raw, kind)
    except msgspec.ValidationError as error:
        raise ApiError(f"the agent's report cannot be read by this version: {error}") from None


def _attempt[T](request: Callable[[], T]) -> T | Unobserved:
    try:
        return request()
    except ApiError as error:
        return Unobserved(error.body or str(error))


def _is_primary(links: ObservedLinks | Unobserved) -> bool:
    """Returns True on a server of the primary."""
    status = None if isinstance(links, Unobserved) else links.probes
    return isinstance(status, FederationStatus) and any(
        row.local and row.primary for row in status.datacenters
    )


def _snapshot_files(machine: Installed, otherwise: Unobserved) -> list[Path] | Unobserved | None:
    schedule = machine.config.snapshot_agent
    if not schedule.enabled:
        return None
    if not schedule.path:
        return otherwise
    names = filter(None, (parse_name(path.name) for path in Path(schedule.path).glob("*")))
    return [Path(schedule.path, name.file) for name in sorted(names)]


class _AgentObserver:
    """Queries the agent. The methods raise `ApiError` unless their result can be `Unobserved`."""

    def __init__(self, machine: Installed) -> None:
        self._machine = machine

    def _reader(self, timeout_s: float = QUICK_S) -> Client:
        return self._machine.agent(AgentTokenKind.DNS, timeout_s)

    def member(self) -> models.AgentMember | Unobserved | None:
        try:
            return self._machine.agent(AgentTokenKind.AGENT_MASTER, QUICK_S).agent.info().member
        except ApiError as error:
            return None if error.status else Unobserved(str(error))

    def leader(self, datacenter: str | None = None) -> str:
        return self._reader().status.leader(dc=datacenter)

    def registrations(self) -> ObservedRegistrations:
        agent = self._reader().agent
        problems = _attempt(agent.proxy_problems)
        return ObservedRegistrations(
            agent.services(),
            list(agent.checks().values()),
            {} if isinstance(problems, Unobserved) else problems,
        )

    def servers(self) -> Overview:
        client = self._machine.agent(AgentTokenKind.REPLICATION, REPORT_S)
        return to_report(client.federation.servers(), Overview)

    def sites(self, links: ObservedLinks | Unobserved) -> FindingsReport | None:
        """The primary's servers report on all sites, and others on their own."""
        if self._machine.config.acl.enabled and not self._machine.token(AgentTokenKind.REPLICATION):
            return None  # A primary that was configured by hand needs no such token.
        site = None if _is_primary(links) else self._machine.config.datacenter
        response = findings_reader(self._machine).federation.findings(site=site, services=True)
        return to_report(response, FindingsReport)

    def edge(
        self, registrations: ObservedRegistrations | Unobserved, links: ObservedLinks | Unobserved
    ) -> EdgeReport | None:
        """The primary's servers report on all datacenters. Other servers and gateways report on theirs."""
        if isinstance(registrations, Unobserved):  # Its row has the error.
            return None
        config = self._machine.config
        if not (
            config.server or any(row.kind == API_GATEWAY for row in registrations.services.values())
        ):
            return None
        is_primary = _is_primary(links)
        response = self._reader(LINKS_S).mesh.edge(dc=None if is_primary else config.datacenter)
        report = to_report(response, EdgeReport)
        is_relevant = is_primary or report.gaps or any(row.instances for row in report.gateways)
        return report if is_relevant else None

    def links(self) -> ObservedLinks:
        if self._machine.config.server:
            client = self._machine.agent(AgentTokenKind.AGENT_MASTER, LINKS_S)
            return ObservedLinks(to_report(client.federation.status(), FederationStatus))
        try:
            return ObservedLinks(to_report(self._reader(LINKS_S).federation.links(), ProbeReport))
        except ApiError:
            names = set(self._reader().catalog.datacenters()) - {self._machine.config.datacenter}
            return ObservedLinks(
                has_leader={name: self._has_leader(name) for name in sorted(names)}
            )

    def _has_leader(self, datacenter: str) -> bool:
        try:
            return bool(self.leader(datacenter))
        except ApiError:
            return False

    def service(
        self, service: Definition, added: list[Definition], cut: set[str]
    ) -> ObservedService:
        """Observes one of the `added` services. The datacenters in `cut` are not asked."""
        try:
            return ObservedService(
                service,
                has_valid_token=service_tokens.works(self._machine, service.token),
                outside_addresses=ports.outside_addresses(service, added),
                name_problems={
                    upstream: hosts_file.name_problem(self._machine.directory, upstream)
                    for upstream in service.upstreams
                },
                namesake_warning=service_options.missing_choice(self._machine, service.name),
                upstreams={
                    upstream: _attempt(partial(self._upstream, service.name, upstream, cut))
                    for upstream in service.upstreams
                },
            )
        except ApiError as error:
            return ObservedService(service, Unobserved(str(error)))

    def _upstream(self, source: str, upstream: DeclaredUpstream, cut: set[str]) -> ObservedUpstream:
        name = upstream.name
        if upstream.peer:  # Neither our config entries nor our intentions apply.
            target = models.DiscoveryTarget(service=name, peer=upstream.peer)
            return ObservedUpstream([self._target(target, cut)])
        client = self._reader()
        chain = client.mesh.discovery_chain(name, compile_dc=upstream.datacenter or None).chain
        assert chain is not None
        targets = [self._target(target, cut) for target in chain.targets.values()]
        here = self._machine.config.datacenter
        # Without any instance, a remote target comes first, because a branch may only be unable to see it.
        called = min(
            targets,
            key=lambda row: (
                bool(row.peer),
                not row.proxies,
                (row.datacenter == here) != bool(row.proxies),
            ),
        )
        is_local = called.datacenter == here
        leaves_branch = not is_local and self._machine.is_in_branch()
        destination = with_datacenter("" if is_local else called.datacenter, called.service)
        access = None
        if not leaves_branch:
            port = upstream.device_port if called.proxies else 0
            result = client.intention.check(
                source=source,
                destination=destination,
                requests=True,
                port=port or None,
                udp=upstream.is_udp,
            )
            access = access_in(result)
        route = ObservedUpstream(targets, access, chain.protocol, leaves_branch)
        if access is CallAccess.ALLOWED:
            return route
        rule = client.intention.narrowest(source=source, destination=destination)
        return replace(route, allowing_rule=(rule.source, rule.destination))

    def _target(self, target: models.DiscoveryTarget, cut: set[str]) -> ObservedTarget:
        name = target.service
        peer = target.peer or None
        datacenter = self._machine.config.datacenter if peer else target.datacenter
        observed = partial(ObservedTarget, name, datacenter, peer=peer or "")
        if datacenter in cut:
            return observed(Unobserved(f"the link to {datacenter} fails"))
        health = self._reader().health
        subset = proxy_filter(target.subset.filter) or None
        try:  # Proxies accept stale responses, too.
            return observed(
                health.connect(name, dc=datacenter, peer=peer, stale=True, filter=subset),
                health.service(name, dc=datacenter, peer=peer, stale=True),
                has_subset=bool(subset),
                only_passing=target.subset.only_passing,
            )
        except ApiError as error:
            return observed(Unobserved(f"the request to {datacenter} fails: {error.body or error}"))
