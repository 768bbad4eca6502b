"""Describes one probe hop by hop. It does no I/O.

A connection passes its hops in a fixed order, so the hop that fails proves that those before it work.
"""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from proconsul.diagnostics.explanation.report import Hop
from proconsul.diagnostics.overview.findings import problem_of
from proconsul.domain.diagnosis.catalog import received_finding
from proconsul.domain.diagnosis.causes import routes
from proconsul.domain.diagnosis.findings import FindingRow
from proconsul.federation.status.reports import Probe
from proconsul.rpc import dialer
from proconsul.util.address import is_ip

_FAILING = {
    dialer.DialStage.DIAL.value: "tcp",
    dialer.DialStage.SNI.value: "sni",
    dialer.DialStage.TLS.value: "tls",
    dialer.DialStage.ALPN.value: "alpn",
    dialer.DialStage.RPC.value: "rpc",
}
_BEFORE_ANY_ANSWER = {
    routes.BEYOND_GATEWAY.code,
    routes.GATEWAY_SILENT.code,
    routes.GATEWAY_ROUTES_NOTHING.code,
    routes.GATEWAY_LACKS_ROUTE.code,
    routes.REMOTE_GATEWAY_UNREACHABLE.code,
    routes.REMOTE_SERVERS_UNREACHABLE.code,
    routes.PATH_MTU.code,
    routes.RELAY_UNREACHABLE.code,
    routes.GATEWAY_IGNORES_RELAYS.code,
}
"""With these causes, a handshake that timed out does not prove that the gateways have routed its name."""


def failed(hop: Hop, problem: FindingRow) -> Hop:
    """Returns the hop with this problem as its failure."""
    return replace(hop, suspects=problem.suspects).fails(received_finding(problem))


def connection_hops(probe: Probe, gateway: str, here: str, there: str) -> list[Hop]:
    """Returns the hops up to the first that fails. `gateway` is empty for a direct connection."""
    hops = list(_passed(probe, gateway, here, there))
    if probe.reachable:
        return hops
    failing = "dns" if probe.cause == routes.UNRESOLVED.code else _FAILING.get(probe.hop)
    if gateway and failing == "tls" and probe.cause in _BEFORE_ANY_ANSWER:
        failing = "sni"
    for position, hop in enumerate(hops):
        if hop.hop == failing:
            is_gone = probe.cause == routes.REMOTE_GATEWAY_UNREACHABLE.code
            last = Hop("remote-gateway", there) if is_gone else hop
            if probe.cause == routes.RELAY_UNREACHABLE.code:
                last = Hop("relay", here)
            return [*hops[:position], failed(last, problem_of(probe))]
    return [failed(Hop("route", here), problem_of(probe))]


def _passed(probe: Probe, gateway: str, here: str, there: str) -> Iterator[Hop]:
    """Yields all hops, each with its text for success."""
    peer = probe.peer
    address = gateway or probe.address
    yield Hop("dns", here).works(_lookup(address, probe))
    kind = "gateway" if gateway else "server"
    yield Hop("tcp", here).works(f"The {kind} at {address} accepts the connection.")
    if gateway:
        name = peer.server_name if peer else probe.needed_name or "the name"
        yield Hop("sni", there).works(f"The gateways route {name} to a server.")
    yield _tls(Hop("tls", there), probe)
    if gateway:
        yield Hop("alpn", there).works(f"Both sides agree on {dialer.Purpose.RPC_SINGLE.alpn}.")
    yield Hop("rpc", there).works(f"Status.Ping is answered in {probe.round_trip_ms or 0:.1f} ms.")


def _lookup(address: str, probe: Probe) -> str:
    host = address.rpartition(":")[0].strip("[]")
    if not is_ip(host):
        if probe.peer:
            return f"{address} resolves to {probe.peer.address}."
        return f"The lookup of {host} reports no error."
    return f"{host} is an IP address and needs no lookup."


def _tls(hop: Hop, probe: Probe) -> Hop:
    peer = probe.peer
    if peer is None:
        lines = [f"needed name: {probe.needed_name}"] if probe.needed_name else []
        reason = "The connection is set up without an error of TLS."
        names = probe.offered_names
    elif peer.server_name:
        lines = [f"requested name: {peer.server_name}"]
        names = peer.names
        reason = "The certificate is accepted." if names else "TLS works, but verifies no name."
    else:
        return hop.works("TLS is not configured, so the connection is not encrypted.")
    lines += [f"offered name: {name}" for name in names]
    return hop.works(reason).with_details(lines, len(lines))
