"""Formats what `federation status` has measured about one datacenter. It does not format findings."""

from collections.abc import Iterator

from proconsul.cli.command import columnize
from proconsul.domain.diagnosis.findings import Component
from proconsul.federation.status.probed_route import FoundBy, Probe, ProbedRoute, ProbeFinding
from proconsul.util.printable import printable

HEAD = ["Datacenter", "Reachable", "RTT", "Leader", "Servers", "Gateways", "Failing hop"]
_DASH = "-"


def summary_cells(row: ProbedRoute, is_outbound_only: bool) -> list[str]:
    """Returns the cells of a datacenter for the columns `HEAD`."""
    roles = ", ".join(filter(None, (_role(row), "outbound-only" if is_outbound_only else "")))
    name = f"{row.datacenter} ({roles})" if roles else row.datacenter
    if row.offline:
        return [name, "offline", *[_DASH] * 4, f"last contact {row.last_seen or 'not known here'}"]
    return [
        name,
        "NO" if not row.reachable else "PARTLY" if row.problems else "yes",
        _milliseconds(row.round_trip_ms) + (f" via {row.via}" if row.via else ""),
        row.leader or _DASH,
        _servers(row),
        _gateways(row),
        (row.failure and _failing_hop(row.failure))
        or ", ".join(failure.part for failure in (*row.problems, *row.health_faults[:1]))
        or _DASH,
    ]


def _failing_hop(failure: ProbeFinding) -> str:
    """All faults behind our gateway look like a failure of SNI, so the diagnosed part is named instead."""
    return failure.part if failure.hop == "SNI" else failure.hop


def _role(row: ProbedRoute) -> str:
    if row.local:
        return "own"
    if row.primary:
        return "primary"
    return "branch" if row.branch else ""


def _servers(row: ProbedRoute) -> str:
    """Counts the servers by gossip, with two corrections.

    Gossip lags, so a server that has answered our probe counts as alive. It also lists every server behind a
    broken route as failed, so these count as unknown.
    """
    servers = row.probes_of(FoundBy.SERVER)
    returned = sum(not server.failed_hop and server.status == "failed" for server in servers)
    alive = row.alive_servers + returned
    failed = row.failed_servers - returned
    if not failed:
        return f"{alive} alive"
    if row.failure and row.failure.has_fault_in(Component.GATEWAY, Component.LINK):
        return f"{alive + failed} unknown"
    return f"{alive} alive, {failed} failed"


def _gateways(route: ProbedRoute) -> str:
    """Counts the first hop only. The primary's gateways are that hop only if we have none."""
    if not (gateways := route.probes_of(FoundBy.GATEWAY)):
        return "none"
    gateways = [gateway for gateway in gateways if gateway.source == gateways[0].source]
    if not any(gateway.used for gateway in gateways):
        return f"0 of {len(gateways)} used"
    working = sum(not gateway.failed_hop or route.lacks_servers(gateway) for gateway in gateways)
    return f"{working} of {len(gateways)} work"


def has_failed_member(row: ProbedRoute) -> bool:
    """Returns True if one of its servers or gateways has a finding, or cannot be used."""
    return bool(row.unusable_gateways or row.found_by(FoundBy.SERVER, FoundBy.GATEWAY))


def member_lines(row: ProbedRoute) -> Iterator[str]:
    """Yields what the probes of a datacenter's gateways and servers have measured."""
    cells = [
        [
            f"  gateway {gateway.address}",
            gateway.source,
            _gateway_state(row, gateway),
            f"last dial {gateway.last_dial}",
            _milliseconds(gateway.round_trip_ms),
        ]
        for gateway in row.probes_of(FoundBy.GATEWAY)
    ]
    lines = [columnize(cells)] if cells else []
    for server in row.probes_of(FoundBy.SERVER):
        failure = row.failure_of(server)
        state = f"{_failing_hop(failure)} failed" if failure else "answers"
        place = f" at {server.address}" if server.address else ""
        lines.append(f"  server {server.node}{place}: {server.status}, {state}")
    already_shown = "", row.failure.reason if row.failure else ""
    failed = (each for each in row.found_by(FoundBy.GATEWAY) if each.reason not in already_shown)
    lines += (f"  gateway {each.target}: {printable(each.reason)}" for each in failed)
    unusable = row.unusable_gateways
    lines += (f"  gateway {gateway.address} is not used: {gateway.reason}" for gateway in unusable)
    if lines:
        yield f"\nProbes of {row.datacenter}:"
        yield from lines


def _gateway_state(route: ProbedRoute, gateway: Probe) -> str:
    if route.lacks_servers(gateway):
        return "leads to no server"
    if failure := route.failure_of(gateway):
        return f"{_failing_hop(failure)} failed"
    return "works" if gateway.used else "answers, but is not used"


def _milliseconds(value: float | None) -> str:
    return _DASH if value is None else f"{value:.1f} ms"
