"""Diagnoses one peering from its stream, its trust bundle and its services. There is no I/O here."""

from collections.abc import Iterator, Mapping, Sequence

from proconsul.domain.diagnosis.causes import peering as causes
from proconsul.domain.diagnosis.findings import Finding, FindingRow
from proconsul.domain.diagnosis.ordering import root_causes_first
from proconsul.domain.mesh.destination_names import with_scope
from proconsul.domain.peering import remedies
from proconsul.peering.status.facts import (
    Connection,
    LocalSide,
    PeerTrustStatus,
    Services,
    StreamReport,
)
from proconsul.peering.status.report import PeerRow, listed, quoted, worst_health
from proconsul.peering.status.streams import stream_problem
from proconsul.peering.tracker import sanitized
from proconsul.util.clock import rfc3339
from proconsul.util.gocase import go_lower


def diagnose(
    local: LocalSide, connection: Connection, trust: PeerTrustStatus, services: Services
) -> PeerRow:
    """Returns the row of a peering, whose health is `works` only if its stream is known to be connected."""
    peering = connection.peering
    stream = connection.stream or StreamReport()
    found = list(filter(None, [stream_problem(local, connection)]))
    if peering.is_live:
        found += filter(None, [services.route_problem])
        found += _of_trust(local, peering.name, trust, stream)
        found += _of_refusals(peering.name, stream)
        found += _of_exports(local, peering.name, services)
        if stream.is_connected:  # otherwise the imports are missing or old because of the stream
            found += _of_imports(peering.name, services)
    problems = [FindingRow.of(ranked.finding) for ranked in root_causes_first(found)]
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


def unknown_peers(datacenter: str, names: Sequence[str]) -> Iterator[Finding]:
    """Yields a warning if `exported-services` has these consumers, for which there are no peerings."""
    if names:
        yield causes.UNKNOWN_PEER.found(
            f"the entry exported-services names peers that {datacenter} does not have: {listed(names)}",
            datacenter=datacenter,
            peer=names[0],
        )


def same_identities(datacenter: str, by_peer: Mapping[str, set[str]]) -> Iterator[Finding]:
    """Yields a warning for each peer that has a server name or a SPIFFE ID of an earlier one in `by_peer`."""
    owners: dict[str, str] = {}
    for peer, identities in by_peer.items():
        if shared := min(identities & owners.keys(), default=""):
            yield causes.SAME_IDENTITY.found(
                f"the peers {owners[shared]} and {peer} both use {quoted(shared)}. Unless they share a"
                " CA, one has copied the other's trust bundle, and can divert or block our calls",
                datacenter=datacenter,
                peer=peer,
                values={"other": owners[shared]},
            )
        owners |= dict.fromkeys(identities - owners.keys(), peer)


def _of_trust(
    local: LocalSide, peer: str, trust: PeerTrustStatus, stream: StreamReport
) -> Iterator[Finding]:
    if trust.refusal:
        yield causes.BUNDLE_REFUSED.found(
            f"proxies do not trust the peer's bundle, because {trust.refusal}",
            datacenter=local.datacenter,
            peer=peer,
        )
    elif trust.domain and trust.expires_s <= local.now_s:
        yield causes.BUNDLE_EXPIRED.found(
            "the trust bundle is out of date: it has no root that is still valid",
            peer=peer,
            remedy=None if stream.is_connected else causes.RESTORE_STREAM,
        )
    elif not trust.domain and stream.is_connected:
        yield causes.BUNDLE_MISSING.found(
            "we have no trust bundle of the peer, so calls fail in both directions",
            peer=peer,
        )
    if trust.domain and not stream.is_connected and 0 < stream.since_ns < local.rotated_ns:
        yield causes.ROOTS_NOT_SENT.found(
            "the peer's trust bundle of us is out of date: our CA got a new root while the stream was"
            " down. Calls work only while the old root cross-signs the new one",
            peer=peer,
        )


def _of_refusals(peer: str, stream: StreamReport) -> Iterator[Finding]:
    if stream.refused_imports:
        yield causes.IMPORT_REFUSED.found(
            f"we refuse what the peer sends for {_refusals(stream.refused_imports)}",
            peer=peer,
        )
    if stream.truncated:
        yield causes.EXPORT_TRUNCATED.found(
            f"the peer gets only some instances of {listed(stream.truncated)}, because the protocol"
            " allows 8 MiB for one service",
            peer=peer,
        )
    if stream.refused_exports:
        yield causes.EXPORT_REFUSED.found(
            f"the peer refuses what we send for {_refusals(stream.refused_exports)}",
            peer=peer,
        )


def _refusals(reasons: Sequence[tuple[str, str]]) -> str:
    name, reason = reasons[0]
    others = f" and {len(reasons) - 1} more" if len(reasons) > 1 else ""
    return f"{quoted(name)}{others}: {quoted(reason)}"


def _of_exports(local: LocalSide, peer: str, services: Services) -> Iterator[Finding]:
    here = local.datacenter
    if services.in_mesh and not local.healthy_gateways:
        yield causes.NO_GATEWAY.found(
            f"there is no healthy mesh gateway in {here}, so the peer cannot call {listed(services.in_mesh)}",
            peer=peer,
            remedy=remedies.start_gateway(here, is_registered=bool(local.gateways)),
        )
    if services.bad_chains:
        yield bad_chain(here, services.bad_chains)
    if names := services.without_intention:
        yield causes.NO_INTENTION.found(
            f"no intention allows any service of the peer to call {listed(names)}",
            datacenter=here,
            peer=peer,
            service=names[0],
            values={"destination": with_scope(local.scope, names[0])},
        )
    if names := services.unexported:
        yield causes.NOT_EXPORTED.found(
            f"intentions allow the peer to call services that are not exported to it: {listed(names)}",
            datacenter=here,
            peer=peer,
            service=names[0],
        )


def _of_imports(peer: str, services: Services) -> Iterator[Finding]:
    imported, reachable = (
        set(map(go_lower, names)) for names in (services.imported, services.reachable)
    )
    if names := [name for name in services.called if go_lower(name) not in imported]:
        yield not_imported(peer, names)
    unreachable = imported - reachable
    if names := [name for name in services.called if go_lower(name) in unreachable]:
        yield no_peer_gateway(peer, names)
    elif imported and not reachable:
        yield causes.ONLY_DISCOVERY.found(
            "the imported services can be discovered, but none has a healthy mesh endpoint",
            peer=peer,
        )


def no_peer_gateway(peer: str, names: Sequence[str]) -> Finding:
    """Returns the problem of imported services without a healthy mesh endpoint."""
    return causes.NO_PEER_GATEWAY.found(
        f"the peer exports {listed(names)} without a healthy mesh endpoint: it has no working mesh"
        " gateway, or no sidecar for the service",
        peer=peer,
    )


def not_imported(peer: str, names: Sequence[str]) -> Finding:
    """Returns the problem of services that we call, but that the peer does not export."""
    return causes.NOT_IMPORTED.found(
        f"we call {listed(names)}, which the peer does not export to us",
        peer=peer,
        service=names[0],
    )


def bad_chain(datacenter: str, reasons: Mapping[str, str]) -> Finding:
    """Returns the problem of exported services whose chains our gateways do not serve."""
    names = sorted(reasons)
    return causes.BAD_CHAIN.found(
        f"the peer cannot call {listed(names)}: {reasons[names[0]]}",
        datacenter=datacenter,
        service=names[0],
    )
