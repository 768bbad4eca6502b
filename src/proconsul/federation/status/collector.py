"""The report on the federation from one server: which datacenters are reachable, or which hop fails and why.

The server probes everything at the same time: every server over the route of normal calls, and every
gateway separately. Each gateway is also asked for the banner of the gateway at the far end, and a server
there is asked to dial back. All of this passes a firewall that is open only between gateways.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial

from proconsul.domain.diagnosis.causes import routes
from proconsul.domain.federation.gateway_banner import Banner
from proconsul.federation.status.datacenter import DatacenterStatus
from proconsul.federation.status.failures import is_silent
from proconsul.federation.status.probe import GATEWAYS_MAX, FederationProber
from proconsul.federation.status.relays import RelayDiagnosis
from proconsul.federation.status.rows import replication_row
from proconsul.federation.status.status_report import FederationStatus
from proconsul.federation.status.vantage import Vantage, WanServer
from proconsul.runtime.scope import run_concurrently
from proconsul.util.defaults import STATUS_S

SERVERS_MAX = 16
"""The limit for one datacenter in a report."""
STRANGERS_MAX = 64
"""How many datacenters without a federation state are probed. Gossip may name thousands of invented ones."""


async def gather(
    server: Vantage, servers: Sequence[WanServer], deadline: float
) -> FederationStatus:
    """Returns the report by `deadline` (event loop's clock), and after `STATUS_S` at the latest."""
    loop = asyncio.get_running_loop()
    deadline = min(deadline, loop.time() + STATUS_S)
    new_prober = partial(
        FederationProber, server.domain, server.dialer, server.connect, deadline, server.is_silent
    )
    # Full members share a prober. Each branch gets its own, so that a slow one cannot fail other probes.
    shared = new_prober()
    names = {state.datacenter for state in server.states}
    names |= {server.datacenter, server.primary_datacenter, *server.listed}
    names |= set(server.applicants) - {member.datacenter for member in servers}
    members = _by_datacenter(servers, names)
    parts = {
        name: DatacenterStatus(
            server, new_prober() if name in server.branches else shared, name, members[name]
        )
        for name in sorted(filter(server.covers, members))
    }
    home = parts[server.datacenter]  # it gets the first slots, because all diagnoses depend on it
    others = (part.probe() for part in parts.values() if part is not home)
    await run_concurrently("federation-status", [home.probe(), *others])
    relays = RelayDiagnosis(server.datacenter, {name: part.route for name, part in parts.items()})
    rows = await run_concurrently(
        "federation-status", [part.report(home, relays) for part in parts.values()]
    )
    return FederationStatus(
        node=server.node,
        primary_datacenter=server.primary_datacenter,
        datacenters=tuple(relays.with_return_routes(rows)),
        relays=server.topology.relays,
        spokes=tuple(filter(server.covers, server.topology.spokes)),
        branches=tuple(sorted(filter(server.covers, server.branches))),
        datacenter=server.datacenter,
        leader=server.is_leader,
        healthy=all(row.reachable and not (row.problems or row.findings) for row in rows),
        route=server.locator.describe() if server.locator else "mesh gateways are not used",
        replication=replication_row(server.replication) if server.replication else None,
    )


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
        if at_home.banner not in (None, Banner.READY):
            cause = routes.GATEWAY_TOKEN
        elif at_home.is_ok:
            has_arrived = outcome.banner and is_silent(outcome.failure)
            cause = routes.SERVER_DOWN if has_arrived else outcome.failure.cause
    return cause.code
