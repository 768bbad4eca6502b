"""Describes one probe hop by hop. It does no I/O.

A connection passes its hops in a fixed order, so the hop that fails proves that those before it work.
"""

from collections.abc import Iterator
from copy import replace

from proconsul.diagnostics.calls.report import Hop
from proconsul.diagnostics.overview.findings import problem_of
from proconsul.domain.diagnosis.catalog import received_finding
from proconsul.domain.diagnosis.causes import routes
from proconsul.domain.diagnosis.findings import FindingRow
from proconsul.federation.status.probed_route import Probe, ProbeFinding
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


def connection_hops(
    probe: Probe, failure: ProbeFinding | None, gateway: str, here: str
) -> list[Hop]:
    """Returns the hops up to the first that fails. `gateway` is empty for a direct connection."""
    hops = list(_passed(probe, failure, gateway, here))
    if failure is None:
        return hops
    failing = "dns" if failure.cause == routes.UNRESOLVED.code else _FAILING.get(failure.hop)
    if gateway and failing == "tls" and failure.cause in _BEFORE_ANY_ANSWER:
        failing = "sni"
    for position, hop in enumerate(hops):
        if hop.hop == failing:
            is_gone = failure.cause == routes.REMOTE_GATEWAY_UNREACHABLE.code
            last = Hop("remote-gateway", probe.datacenter) if is_gone else hop
            if failure.cause == routes.RELAY_UNREACHABLE.code:
                last = Hop("relay", here)
            return [*hops[:position], failed(last, problem_of(failure))]
    return [failed(Hop("route", here), problem_of(failure))]


def _passed(probe: Probe, failure: ProbeFinding | None, gateway: str, here: str) -> Iterator[Hop]:
    """Yields all hops, each with its text for success."""
    peer = probe.peer
    there = probe.datacenter
    address = gateway or probe.address
    yield Hop("dns", here).works(_lookup(address, probe))
    kind = "gateway" if gateway else "server"
    yield Hop("tcp", here).works(f"The {kind} at {address} accepts the connection.")
    if gateway:
        name = peer.server_name if peer else (failure and failure.needed_name) or "the name"
        yield Hop("sni", there).works(f"The gateways route {name} to a server.")
    yield _tls(Hop("tls", there), probe, failure)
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


def _tls(hop: Hop, probe: Probe, failure: ProbeFinding | None) -> Hop:
    peer = probe.peer
    if peer is None:
        lines = [f"needed name: {failure.needed_name}"] if failure and failure.needed_name else []
        reason = "The connection is set up without an error of TLS."
        names = failure.offered_names if failure else ()
    elif peer.server_name:
        lines = [f"requested name: {peer.server_name}"]
        names = peer.names
        reason = "The certificate is accepted." if names else "TLS works, but verifies no name."
    else:
        return hop.works("TLS is not configured, so the connection is not encrypted.")
    lines += [f"offered name: {name}" for name in names]
    return hop.works(reason).with_details(lines, len(lines))
