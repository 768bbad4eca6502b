"""Diagnoses one peering from its stream, its trust bundle and its services. There is no I/O here."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from proconsul.domain.federation.remedies import (
    NO_HELP,
    OUR_NAME,
    investigate,
    provided,
    run,
    wait,
)
from proconsul.domain.peering import remedies
from proconsul.peering.status.facts import Connection, LocalSide, Services, StreamReport, Trust
from proconsul.peering.status.report import (
    Finding,
    PeerProblem,
    PeerRow,
    listed,
    quoted,
    worst_health,
)
from proconsul.peering.status.streams import stream_problem
from proconsul.peering.tracker import sanitized
from proconsul.util.clock import rfc3339
from proconsul.util.gocase import go_lower

CALLER = "<its service>"
"""Stands for the peer's service in an intention, since we do not know its callers."""


def diagnose(local: LocalSide, connection: Connection, trust: Trust, services: Services) -> PeerRow:
    """Returns the row of a peering, whose health is `works` only if its stream is known to be connected."""
    peering = connection.peering
    stream = connection.stream or StreamReport()
    problems = list(filter(None, [stream_problem(local, connection)]))
    if peering.is_live:
        problems += filter(None, [services.route_problem])
        problems += _of_trust(local, peering.name, trust, stream)
        problems += _of_refusals(peering.name, stream)
        problems += _of_exports(local, peering.name, services)
        if stream.is_connected:  # otherwise the imports are missing or old because of the stream
            problems += _of_imports(peering.name, services)
    return PeerRow(
        name=peering.name,
        health=worst_health(problems),
        role="dialer" if peering.is_dialer else "acceptor",
        connected=stream.is_connected,
        since=rfc3339(stream.since_ns / 1e9),
        last_heartbeat=rfc3339(stream.last_heartbeat_ns / 1e9),
        addresses=tuple(map(sanitized, peering.addresses)),
        trust_domain=sanitized(trust.domain),
        imported=tuple(map(sanitized, services.imported)),
        exported=tuple(services.exported),
        bad_chains=services.bad_chains,
        problems=tuple(problems),
        datacenter=local.datacenter,
    )


def unknown_peers(datacenter: str, names: Sequence[str]) -> Iterator[PeerProblem]:
    """Yields a warning if `exported-services` has these consumers, for which there are no peerings."""
    if names:
        yield Finding.UNKNOWN_PEER.problem(
            f"the entry exported-services names peers that {datacenter} does not have: {listed(names)}",
            investigate("correct the entry, in which the case of letters matters")
            + provided(
                "the peering is yet to be made",
                remedies.new_token(datacenter, names[0], is_dialer=False),
            ),
        )


def same_identities(datacenter: str, by_peer: Mapping[str, set[str]]) -> Iterator[PeerProblem]:
    """Yields a warning for each peer that has a server name or a SPIFFE ID of an earlier one in `by_peer`."""
    owners: dict[str, str] = {}
    for peer, identities in by_peer.items():
        if shared := min(identities & owners.keys(), default=""):
            yield Finding.SAME_IDENTITY.problem(
                f"the peers {owners[shared]} and {peer} both use {quoted(shared)}. Unless they share a"
                " CA, one has copied the other's trust bundle, and can divert or block our calls",
                investigate("find out which of the two has the keys of that CA")
                + provided(f"{peer} is the copy", remedies.delete(datacenter, peer))
                + provided(
                    f"{owners[shared]} is the copy", remedies.delete(datacenter, owners[shared])
                ),
            )
        owners |= dict.fromkeys(identities - owners.keys(), peer)


def _of_trust(
    local: LocalSide, peer: str, trust: Trust, stream: StreamReport
) -> Iterator[PeerProblem]:
    by_stream = investigate("bring the stream back, which carries the roots in both directions")
    if trust.refusal:
        yield Finding.BUNDLE_REFUSED.problem(
            f"proxies do not trust the peer's bundle, because {trust.refusal}",
            investigate("the peer needs a mesh CA of its own, and not a copy of another cluster's")
            + provided("it cannot have one", remedies.delete(local.datacenter, peer)),
        )
    elif trust.domain and trust.expires_s <= local.now_s:
        rotate = remedies.at_peer(peer, investigate("the peer has to rotate the root of its mesh"))
        yield Finding.BUNDLE_EXPIRED.problem(
            "the trust bundle is out of date: it has no root that is still valid",
            rotate if stream.is_connected else by_stream,
        )
    elif not trust.domain and stream.is_connected:
        yield Finding.BUNDLE_MISSING.problem(
            "we have no trust bundle of the peer, so calls fail in both directions",
            wait("it is sent when the stream begins") + provided(NO_HELP, remedies.ask_peer(peer)),
        )
    if trust.domain and not stream.is_connected and 0 < stream.since_ns < local.rotated_ns:
        yield Finding.ROOTS_NOT_SENT.problem(
            "the peer's trust bundle of us is out of date: our CA got a new root while the stream was"
            " down. Calls work only while the old root cross-signs the new one",
            by_stream,
        )


def _of_refusals(peer: str, stream: StreamReport) -> Iterator[PeerProblem]:
    if stream.refused_imports:
        yield Finding.IMPORT_REFUSED.problem(
            f"we refuse what the peer sends for {_refusals(stream.refused_imports)}",
            investigate(f"the peer {peer} has to correct this, or export less"),
        )
    if stream.truncated:
        yield Finding.EXPORT_TRUNCATED.problem(
            f"the peer gets only some instances of {listed(stream.truncated)}, because the protocol"
            " allows 8 MiB for one service",
            investigate("split the service, or shorten its tags and metadata"),
        )
    if stream.refused_exports:
        yield Finding.EXPORT_REFUSED.problem(
            f"the peer refuses what we send for {_refusals(stream.refused_exports)}",
            investigate("correct this, or export less")
            + provided(NO_HELP, remedies.ask_peer(peer)),
        )


def _refusals(reasons: Sequence[tuple[str, str]]) -> str:
    name, reason = reasons[0]
    others = f" and {len(reasons) - 1} more" if len(reasons) > 1 else ""
    return f"{quoted(name)}{others}: {quoted(reason)}"


def _of_exports(local: LocalSide, peer: str, services: Services) -> Iterator[PeerProblem]:
    here = local.datacenter
    if services.in_mesh and not local.healthy_gateways:
        yield Finding.NO_GATEWAY.problem(
            f"there is no healthy mesh gateway in {here}, so the peer cannot call {listed(services.in_mesh)}",
            remedies.start_gateway(here, is_registered=bool(local.gateways)),
        )
    if services.bad_chains:
        yield bad_chain(here, services.bad_chains)
    if names := services.without_intention:
        yield Finding.NO_INTENTION.problem(
            f"no intention allows any service of the peer to call {listed(names)}",
            remedies.allow(here, CALLER, peer, names[0]),
        )
    if names := services.unexported:
        yield Finding.NOT_EXPORTED.problem(
            f"intentions allow the peer to call services that are not exported to it: {listed(names)}",
            remedies.export(here, names[0], peer),
        )


def _of_imports(peer: str, services: Services) -> Iterator[PeerProblem]:
    imported, reachable = (
        set(map(go_lower, names)) for names in (services.imported, services.reachable)
    )
    if names := [name for name in services.called if go_lower(name) not in imported]:
        yield not_imported(peer, names)
    unreachable = imported - reachable
    if names := [name for name in services.called if go_lower(name) in unreachable]:
        yield no_peer_gateway(peer, names)
    elif imported and not reachable:
        yield Finding.ONLY_DISCOVERY.problem(
            "the imported services can be discovered, but none has a healthy mesh endpoint",
            provided("they are to be called through the mesh", remedies.ask_peer(peer)),
        )


def no_peer_gateway(peer: str, names: Sequence[str]) -> PeerProblem:
    """Returns the problem of imported services without a healthy mesh endpoint."""
    return Finding.NO_PEER_GATEWAY.problem(
        f"the peer exports {listed(names)} without a healthy mesh endpoint: it has no working mesh"
        " gateway, or no sidecar for the service",
        remedies.ask_peer(peer)
        + provided(
            "it has no mesh gateway",
            remedies.at_peer(peer, remedies.start_gateway("", is_registered=False)),
        ),
    )


def not_imported(peer: str, names: Sequence[str]) -> PeerProblem:
    """Returns the problem of services that we call, but that the peer does not export."""
    return Finding.NOT_IMPORTED.problem(
        f"we call {listed(names)}, which the peer does not export to us",
        remedies.at_peer(peer, remedies.export("", names[0], OUR_NAME)),
    )


def bad_chain(datacenter: str, reasons: Mapping[str, str]) -> PeerProblem:
    """Returns the problem of exported services whose chains our gateways do not serve."""
    names = sorted(reasons)
    return Finding.BAD_CHAIN.problem(
        f"the peer cannot call {listed(names)}: {reasons[names[0]]}",
        run(datacenter, "config", "read", "-kind", "service-resolver", "-name", names[0])
        + investigate("correct that entry, or the router or splitter of the same name"),
    )
