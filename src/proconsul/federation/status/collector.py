"""The report on the federation from one server: which datacenters are reachable, or which hop fails and why.

For each datacenter, the server probes every server over the route of normal calls, and every
gateway separately. Each gateway is also asked for the banner of the gateway at the far end, and a server
there is asked to dial back. All of this passes a firewall that is open only between gateways.
"""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, nullcontext
from copy import replace

from proconsul.domain.diagnosis.causes import routes
from proconsul.domain.federation.history import STRANGERS_MAX
from proconsul.federation.status.blame import with_isolation, with_obstacle
from proconsul.federation.status.completion import completed
from proconsul.federation.status.coverage import SERVERS_MAX, SLOT_S, SLOTS
from proconsul.federation.status.datacenter import DatacenterStatus
from proconsul.federation.status.failures import is_silent
from proconsul.federation.status.faults import ROUTING_BANNERS
from proconsul.federation.status.health.verdict import with_findings_at_their_sites
from proconsul.federation.status.http_proxy import proxy_failure, with_proxy_failure
from proconsul.federation.status.probe import GATEWAYS_MAX, FederationProber
from proconsul.federation.status.probed_route import ProbedRoute
from proconsul.federation.status.relays import ObservedRoute, RelayDiagnosis
from proconsul.federation.status.rows import replication_row
from proconsul.federation.status.silence import with_likely_cause
from proconsul.federation.status.status_report import FederationStatus
from proconsul.federation.status.vantage import Vantage, WanServer
from proconsul.runtime.scope import gather_in_order, run_concurrently
from proconsul.util.clock import rfc3339
from proconsul.util.defaults import STATUS_S

SILENT_CONCURRENCY = 128
"""How many datacenters that seem to be off are probed at a time, apart from the others."""


async def gather(
    server: Vantage, servers: Sequence[WanServer], deadline: float
) -> FederationStatus:
    """Returns the report.

    Each datacenter gets the time until `deadline` (event loop's clock), and at most `STATUS_S`. Its time
    starts with its probes, so that it never fails because it has waited for others.
    """
    timeout_s = min(deadline - asyncio.get_running_loop().time(), STATUS_S)
    names = {state.datacenter for state in server.states}
    names |= {server.datacenter, server.primary_datacenter, *server.listed}
    names |= set(server.applicants) - {member.datacenter for member in servers}
    members = _by_datacenter(servers, names)
    covered = {name: members[name] for name in server.covered(members)}
    probed: Sequence[ProbedRoute]
    probed, of_proxy = await gather_in_order(
        _ProbeRound(server, covered, timeout_s).run(), proxy_failure(server, deadline)
    )
    if of_proxy:
        probed = with_proxy_failure(probed, of_proxy)
    findings = completed(
        probed, server.datacenter, server.node, server.primary_datacenter, server.topology.relays
    )
    spokes = server.topology.spokes
    invited = server.branches - members.keys()  # A branch gets its role with the invitation.
    shown = server.covered({*spokes, *server.often_offline, *members} - invited)
    return FederationStatus(
        node=server.node,
        primary_datacenter=server.primary_datacenter,
        datacenters=tuple(route.row() for route in probed),
        probes=tuple(probe for route in probed for probe in route.probes),
        findings=findings,
        relays=server.topology.relays,
        spokes=tuple(name for name in spokes if name in shown),
        branches=tuple(sorted(server.branches & shown)),
        outbound_only=tuple(sorted(server.outbound_only & shown)),
        often_offline=tuple(sorted(server.often_offline & shown)),
        datacenter=server.datacenter,
        leader=server.is_leader,
        healthy=not any(row.is_fault for row in findings),
        route=server.locator.describe() if server.locator else "mesh gateways are not used",
        replication=replication_row(server.replication) if server.replication else None,
    )


class _ProbeRound:
    """The probes of one report. Our datacenter and the relays never queue, as all diagnoses need them."""

    def __init__(
        self, server: Vantage, members: dict[str, list[WanServer]], timeout_s: float
    ) -> None:
        self._server = server
        self._members = members
        self._timeout_s = timeout_s
        hubs = members.keys() & {server.datacenter, *server.topology.relays}
        self._hubs_probed = {name: asyncio.Event() for name in sorted(hubs)}
        self._slots = asyncio.Semaphore(SLOTS)
        self._silent_slots = asyncio.Semaphore(SILENT_CONCURRENCY)
        self._routes: dict[str, ObservedRoute] = {}
        self._relays = RelayDiagnosis(server.datacenter, self._routes)
        self._home = self._start(server.datacenter)

    async def run(self) -> tuple[ProbedRoute, ...]:
        """Returns the rows, sorted by name. Branches are probed last, so that they delay no full member."""
        names = sorted(self._members, key=lambda name: (name in self._server.branches, name))
        rows = await run_concurrently("federation-status", map(self._row, names))
        joined = with_isolation(
            list(self._relays.with_return_routes(rows)), self._server.datacenter
        )
        joined = [
            with_likely_cause(row, self._server) for row in with_findings_at_their_sites(joined)
        ]
        return tuple(sorted(joined, key=lambda row: row.datacenter))

    def _start(self, name: str) -> DatacenterStatus:
        server = self._server
        deadline = asyncio.get_running_loop().time() + self._timeout_s
        prober = FederationProber(
            server.domain, server.dialer, server.connect, deadline, server.is_silent, server.egress
        )
        return DatacenterStatus(server, prober, name, self._members[name])

    @asynccontextmanager
    async def _slot(self) -> AsyncIterator[None]:
        """Holds one of the `SLOTS` until the block ends, but for `SLOT_S` at most."""
        await self._slots.acquire()
        is_held = True

        def release() -> None:
            nonlocal is_held
            if is_held:
                is_held = False
                self._slots.release()

        timer = asyncio.get_running_loop().call_later(SLOT_S, release)
        try:
            yield
        finally:
            timer.cancel()
            release()

    async def _row(self, name: str) -> ProbedRoute:
        server = self._server
        slot = self._silent_slots if server.seems_off(name) else self._slot()
        async with nullcontext() if name in self._hubs_probed else slot:
            part = self._home if name == server.datacenter else self._start(name)
            is_away = await part.is_away()
            if not is_away:
                await part.probe()
            self._routes[name] = part.route
            if name in self._hubs_probed:
                self._hubs_probed[name].set()
            for probed in self._hubs_probed.values():
                await probed.wait()
            row = part.offline_row() if is_away else await part.report(self._home, self._relays)
        row = with_obstacle(row, server.obstacle)
        seen_s = 0.0 if row.reachable else server.last_seen.get(name, 0.0)
        return replace(row, last_seen=rfc3339(seen_s))


def _by_datacenter(servers: Sequence[WanServer], names: set[str]) -> dict[str, list[WanServer]]:
    """Returns the servers to probe in these datacenters and in `STRANGERS_MAX` others, alive ones first."""
    found: dict[str, list[WanServer]] = {name: [] for name in names}
    staying = [member for member in servers if member.status != "left"]
    for member in sorted(staying, key=lambda each: (each.status != "alive", each.node)):
        if member.datacenter in found or len(found) < len(names) + STRANGERS_MAX:
            listed = found.setdefault(member.datacenter, [])
            if len(listed) < SERVERS_MAX:
                listed.append(member)
    return found


async def dial_back(server: Vantage, datacenter: str, node: str) -> str:
    """Connects to a server through our own gateways, as libp2p's AutoNAT does for a peer behind NAT.

    Returns "" or the code of a cause. It is `BEYOND_GATEWAY` only if all is well on our side.
    """
    locator = server.locator
    if locator is None or server.connect is None:
        return ""
    if not locator.has_gateways(datacenter):
        return routes.GATEWAY_LACKS_ROUTE.code
    deadline = asyncio.get_running_loop().time() + STATUS_S
    prober = FederationProber(
        server.domain, server.dialer, server.connect, deadline, lambda _: False
    )
    gateways = locator.known(server.datacenter)[: GATEWAYS_MAX // 2]  # all probes run concurrently
    calls = [prober.gateway(gateway, datacenter, node) for gateway in gateways]
    calls += [prober.gateway(gateway, server.datacenter) for gateway in gateways]
    outcomes = await run_concurrently("dial-back", calls)
    cause = routes.NO_GATEWAY
    for outcome, at_home in zip(outcomes, outcomes[len(gateways) :], strict=False):
        if outcome.failure is None:
            return ""
        if at_home.banner not in ROUTING_BANNERS:
            cause = routes.GATEWAY_TOKEN
        elif at_home.is_ok:
            has_arrived = outcome.banner and is_silent(outcome.failure)
            cause = routes.SERVER_DOWN if has_arrived else outcome.failure.cause
    return cause.code
