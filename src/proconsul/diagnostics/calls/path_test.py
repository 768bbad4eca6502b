"""The path test. It selects from the probe report of the source's server, and asks `diagnostics/calls`
about services."""

from collections.abc import Callable, Sequence
from copy import replace
from functools import partial

from proconsul.diagnostics.calls.collector import collect, explain
from proconsul.diagnostics.calls.connections import connection_hops, failed
from proconsul.diagnostics.calls.facts import Facts, MeshCall
from proconsul.diagnostics.calls.instances import instances_hop
from proconsul.diagnostics.calls.names import places_of, resolve_name, split_name
from proconsul.diagnostics.calls.path_ends import End
from proconsul.diagnostics.calls.peers import imported_instances_hop
from proconsul.diagnostics.calls.relays import relay_hop
from proconsul.diagnostics.calls.report import Hop, Path, Report, Verdict, mixed, shortened, worst
from proconsul.diagnostics.client import SiteClient
from proconsul.diagnostics.overview.findings import problem_of
from proconsul.diagnostics.overview.matrix import not_known
from proconsul.domain.diagnosis.catalog import received_finding
from proconsul.domain.diagnosis.causes import callers, requests, routes
from proconsul.domain.diagnosis.findings import FindingRow
from proconsul.domain.error_decoder import is_error
from proconsul.domain.errors import AclNotFoundError
from proconsul.domain.federation.remedies import investigate
from proconsul.domain.mesh.report_names import peer_label
from proconsul.federation.status.coverage import Coverage
from proconsul.federation.status.probed_route import FoundBy, Probe, ProbedRoute


class PathTest:
    """One test. `facts(call)` returns empty facts with the caller's permissions."""

    def __init__(
        self,
        source: End,
        to: End,
        client: SiteClient,
        facts: Callable[[MeshCall], Facts],
    ) -> None:
        self._source = source
        self._to = to
        self._client = client
        self._here = source.datacenter or client.home
        self._facts = facts(MeshCall(source.service, to.service, self._here, to.datacenter))

    async def run(self) -> Report:
        """Returns the report. Errors of servers are a part of it."""
        # Between two services, the source's upstream selects the datacenter of the destination.
        end = self._source if self._source.service else self._to
        places = await self._places(end)
        if len(places) > 1:
            return self._ambiguous(end, places)
        if places and end is self._source:
            self._source = end._replace(datacenter=places[0])
            self._facts.call = self._facts.call._replace(datacenter=places[0])
        elif places:
            self._to = end._replace(datacenter=places[0])
        return await self._test(self._source, self._to)

    async def _places(self, end: End) -> list[str]:
        """Returns where a service runs if no place is named. The agent's own datacenter comes first."""
        client = self._client
        if not end.service or end.datacenter or split_name(end.service).service != end.service:
            return []
        locate = partial(places_of, service=end.service, first=client.home)
        return await collect(locate, self._facts, client.token, client.rpc)

    def _ambiguous(self, end: End, places: Sequence[str]) -> Report:
        reason = f"{end.service} does not run in {self._client.home}, but in {shortened(', '.join(places))}."
        remedy = investigate("name one of them, as in {end}", end=f"{end.text}@{places[0]}")
        hop = Hop("instances", self._here).unknown(
            callers.NOT_REGISTERED.found(reason, remedy=remedy)
        )
        paths = (_path(end.service, [hop]),)
        return Report(self._source.text, self._to.text, self._here, hop.verdict, hop, paths)

    async def _test(self, source: End, to: End) -> Report:
        if source.service and to.service:
            return replace(await self._between_services(), source=source.text, destination=to.text)
        first = await self._instances(source)
        last = await self._instances(to)
        self._here = first[0].datacenter if first else self._here
        there = last[0].datacenter if last else to.datacenter or self._client.home
        paths = await self._between_servers(there)
        used = [_path(p.target, [*first, *p.hops, *last]) for p in paths if p.role == "used"]
        verdict = mixed(path.verdict for path in used)
        problems = [hop for path in used for hop in path.hops if hop.cause]
        problem = min(problems, key=lambda hop: hop.verdict is not verdict, default=None)
        extra = [path for path in paths if path.role != "used"]
        return Report(source.text, to.text, self._here, verdict, problem, (*used, *extra))

    async def _between_services(self) -> Report:
        facts = self._facts
        client = self._client
        report = await explain(
            facts, client.token, client.rpc, by_any_upstream=bool(self._to.datacenter)
        )
        self._here = facts.call.datacenter
        wanted = facts.call.upstream_datacenter
        paths = (path for path in report.paths if path.role != "absent")
        passed = (hop.datacenter for path in paths for hop in path.hops)
        passed = (name for name in passed if not name.endswith(peer_label("")))
        there = wanted or next((name for name in passed if name != self._here), self._here)
        if there == self._here or not facts.authorizer.operator_read():
            return report
        extra = [replace(path, role="extra") for path in await self._between_servers(there)]
        return replace(report, paths=(*report.paths, *extra))

    async def _instances(self, end: End) -> list[Hop]:
        """Returns the hop of the end's instances, or none if it is not a service."""
        client = self._client
        datacenter = end.datacenter or client.home

        def evaluate(facts: Facts) -> Hop:
            name = resolve_name(facts, end.service, datacenter)
            if name.peer:
                return imported_instances_hop(facts, name.service, name.peer, datacenter)
            if end.datacenter and name.datacenter not in ("", end.datacenter):
                return Hop("instances", datacenter).unknown(callers.CONTRADICTION.found())
            return instances_hop(facts, name.service, name.datacenter or datacenter)

        return (
            [await collect(evaluate, self._facts, client.token, client.rpc)] if end.service else []
        )

    async def _between_servers(self, there: str) -> list[Path]:
        """Returns at least one used path."""
        here = self._here
        client = self._client
        if self._source.server:
            reply = await client.probe_report(here, self._source.server, Coverage(there))
        else:
            reply = await client.best_probe_report(here, await client.peers(here), Coverage(there))
        if reply.value is None:
            assert reply.problem is not None
            return [_path(there, [_unknown_hop(Hop("source", here), reply.problem)])]
        status = reply.value
        source = Hop("source", here).works(f"The server {status.node} makes the connection.")
        probe = status.towards(there)
        if probe is None and here in status.branches:
            reason = f"The branch {here} probes only the primary and the relays."
            remedy = investigate(
                "test its link with a relay, and that relay's link with the other end"
            )
            finding = requests.CANNOT_PROBE.found(reason, remedy=remedy)
            return [_path(there, [source, Hop("route", here).unknown(finding)])]
        if probe is None:
            return [_path(there, [source, failed(Hop("route", here), not_known(here, there))])]
        paths = await self._to_servers(
            source, probe, from_branch=here != there and here in status.branches
        )
        if there != here and not probe.is_direct:
            # The primary's gateways matter only if our own are missing or broken.
            local = probe.local_gateways()
            works = not all(map(probe.failure_of, local))
            for gateway in local if works else probe.probes_of(FoundBy.GATEWAY):
                hops = [source, *self._connection(gateway, gateway.address, probe)]
                paths.append(_path(f"{there} through gateway {gateway.address}", hops, "extra"))
        return paths

    async def _to_servers(
        self, source: Hop, probe: ProbedRoute, *, from_branch: bool
    ) -> list[Path]:
        here = self._here
        there = probe.datacenter
        node = self._to.server
        known = probe.probes_of(FoundBy.SERVER)
        servers = [server for server in known if node in {"", server.node}]
        if not servers:
            reason = f"the servers of {here} know no such server in {there}"
            problem = FindingRow.of(requests.NO_SUCH_SERVER.found(reason))
            if not known and probe.failure:
                problem = problem_of(probe.failure)
            return [_path(there, [source, failed(Hop("route", here), problem)])]
        has_arrived = not all(map(probe.failure_of, servers))
        last = [await self._accepted(probe, from_branch=from_branch)] if has_arrived else []
        return [
            _path(
                f"server {server.node} in {there}",
                [source, *self._connection(server, _gateway(server, probe), probe), *last],
            )
            for server in servers
        ]

    def _connection(self, row: Probe, gateway: str, probe: ProbedRoute) -> list[Hop]:
        hops = connection_hops(row, probe.failure_of(row), gateway, self._here)
        names = [hop.hop for hop in hops]
        if probe.via and "sni" in names:
            hops.insert(names.index("sni"), relay_hop(probe))
        return hops

    async def _accepted(self, probe: ProbedRoute, *, from_branch: bool) -> Hop:
        """Evaluates whether the destination serves a call that has arrived."""
        there = probe.datacenter
        hop = Hop("rights", there)
        failure = probe.failure
        if failure and failure.cause == routes.ACL.code:
            return failed(hop, problem_of(failure))
        if failure and failure.cause == routes.NO_LEADER.code and not self._to.server:
            return failed(Hop("leader", there), problem_of(failure))
        if not self._to.server and (faults := probe.outbound_faults()):
            return failed(Hop("federation", there), problem_of(faults[0]))
        if from_branch:
            return hop.works(
                f"{there} accepts the branch by its certificate, and ignores its tokens."
            )
        problem = (await self._client.peers(there)).problem
        if problem is None:
            return hop.works(f"{there} accepts the token of this request.")
        if problem.cause != requests.DENIED.code:
            return hop.unknown(received_finding(problem))
        conclude = hop.fails if is_error(problem.reason, AclNotFoundError) else hop.depends
        return conclude(received_finding(problem))


def _gateway(server: Probe, probe: ProbedRoute) -> str:
    """Returns the gateway of the call to a server, as it is registered; "" for a direct call."""
    if failure := probe.failure_of(server):
        # The explanation may have been taken from the probe of a gateway.
        failures = probe.found_by(FoundBy.GATEWAY)
        same = (row.target for row in failures if row.reason and row.reason in failure.reason)
        return failure.gateway or next(same, "")
    if (peer := server.peer) is None:
        return ""
    gateways = probe.probes_of(FoundBy.GATEWAY)
    same = (row.address for row in gateways if row.peer and row.peer.address == peer.address)
    return next(same, peer.address) if peer.alpn else ""


def _unknown_hop(hop: Hop, problem: FindingRow) -> Hop:
    if problem.cause in {requests.NO_SUCH_SERVER.code, requests.NO_SUCH_DATACENTER.code}:
        return failed(hop, problem)
    finding = received_finding(problem)
    if finding.cause is requests.SILENT:
        note = "test the opposite direction, or run this test on a server of {datacenter}"
        finding = replace(finding, remedy=investigate(note, datacenter=hop.datacenter))
    return hop.unknown(finding)


def _path(target: str, hops: Sequence[Hop], role: str = "used") -> Path:
    """Returns the path up to the first hop that fails."""
    end = next((at for at, hop in enumerate(hops, 1) if hop.verdict is Verdict.FAILS), len(hops))
    return Path(target, worst(hop.verdict for hop in hops), tuple(hops[:end]), role)
