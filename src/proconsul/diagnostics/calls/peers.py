"""Evaluates the hops between this cluster and a peer, in both directions (docs/design/peering.md).

The state of the peering comes from the diagnosis of `federation status`. Of the peer itself, only its exports
and a TLS handshake can be seen.
"""

from collections.abc import Iterator
from copy import replace

import msgspec

from proconsul.diagnostics.calls.evaluator import Leg, own_gateways, stage_of
from proconsul.diagnostics.calls.facts import Facts
from proconsul.diagnostics.calls.handshake import Handshake, Reach
from proconsul.diagnostics.calls.instances import counted, gateways_hop, stage_hop
from proconsul.diagnostics.calls.measured import DIALS_MAX, gateway_addresses, token_finding
from proconsul.diagnostics.calls.report import Hop, Verdict, as_sentence
from proconsul.domain.diagnosis.causes import calls, intentions
from proconsul.domain.diagnosis.causes import peering as peering_causes
from proconsul.domain.diagnosis.findings import Cause, Component, Finding
from proconsul.domain.federation.remedies import (
    NO_HELP,
    Remedy,
    investigate,
    provided,
)
from proconsul.domain.mesh.call.arrival import InstanceRows
from proconsul.domain.mesh.report_names import peer_label
from proconsul.domain.options import DCSpecificRequest
from proconsul.domain.peering import remedies
from proconsul.domain.peering.imported_names import names_of
from proconsul.domain.peering.requests import PeeringQuery
from proconsul.net.local_addresses import is_routable
from proconsul.peering.status import diagnosis
from proconsul.peering.status.report import PeeringReport, PeerRow, quoted
from proconsul.rpc import methods
from proconsul.util.address import host_port, is_ip
from proconsul.util.gocase import go_lower

_STOP_CALLS = {
    peering_causes.DELETING,
    peering_causes.TERMINATED,
    peering_causes.UNKNOWN_STATE,
    peering_causes.BUNDLE_MISSING,
    peering_causes.BUNDLE_EXPIRED,
    peering_causes.BUNDLE_REFUSED,
}


def hops_to_peer(facts: Facts, leg: Leg, peer: str) -> list[Hop]:
    """Returns the hops to a peer's service, up to the end of the TLS handshake."""
    peering, row = _peering_hop(facts, peer)
    if peering.verdict is Verdict.FAILS:
        return [peering]
    service = leg.target.service
    gateways = leg.proxies.arrival.healthy
    own = (gateways_hop(facts, stage) for stage in leg.gateways)
    hops = [peering, *own, _imported_hop(facts, leg, peer, row)]
    if not gateways or any(hop.verdict is Verdict.FAILS for hop in hops):
        return hops
    hops += _token_hops(facts, "source", facts.call.source, f"roots and the services of {peer}")
    hops += _unhealthy_hop(facts, service, peer)
    if facts.can_measure and facts.home == facts.call.datacenter:
        hops += _handshake_hop(facts, peer, gateways, is_local=leg.route.has_own_gateways)
    return hops


def peer_intention_hop(facts: Facts, service: str, peer: str) -> Hop:
    """Returns the hop of the peer's intentions, which are never known."""
    reason = f"The intentions of {peer} decide, and a peer does not show them."
    values = {"source": facts.call.source}
    finding = intentions.PEER_DECIDES.found(reason, peer=peer, service=service, values=values)
    return Hop("intention", peer_label(peer)).unknown(finding)


def hops_from_peer(facts: Facts, peer: str) -> list[Hop]:
    """Returns the hops of a call from a peer, up to our mesh gateway."""
    reason = f"Only {peer} can check that its {facts.call.source} has a sidecar with this upstream."
    peering, row = _peering_hop(facts, peer)
    hops = [Hop("source", peer_label(peer)).works(reason), peering]
    if row and peering.verdict is not Verdict.FAILS:
        hops += (
            _export_hop(facts, row),
            gateways_hop(facts, own_gateways(facts, facts.call.datacenter)),
        )
        hops += _token_hops(facts, "destination", facts.call.destination, f"roots of {peer}")
    return hops


def _token_hops(facts: Facts, name: str, service: str, needed: str) -> Iterator[Hop]:
    """Only the token of a service may read trust bundles. This agent knows those of its own sidecars."""
    for proxy, authorizer in facts.sidecars.items() if facts.home == facts.call.datacenter else ():
        if not (authorizer and authorizer.service_write(service)):
            reason = (
                f"The token of {proxy} is unknown, or lacks service:write on {service}, so the "
                f"sidecar's copy of the {needed} may be old or missing."
            )
            yield Hop(name, facts.home).unknown(token_finding(facts, service, reason))


def _peering_hop(facts: Facts, peer: str) -> tuple[Hop, PeerRow | None]:
    """Calls outlast the stream, so its failure stops them only if no trust bundle has ever arrived."""
    hop = Hop("peering", facts.call.datacenter)
    found = facts.get(methods.INTERNAL_PEERING_STATUS, DCSpecificRequest(datacenter=hop.datacenter))
    if found.error:
        return found.unknown_hop(hop, "peering:read"), None
    try:
        report = PeeringReport.decoded(found.response)
    except msgspec.DecodeError as error:
        return found._replace(error=str(error)).unknown_hop(hop), None
    row = next((row for row in report.peers if go_lower(row.name) == go_lower(peer)), None)
    if row is None:
        create = remedies.new_token(hop.datacenter, peer, is_dialer=False)
        remedy = investigate("correct the name") + provided("the peering is yet to be made", create)
        reason = f"there is no peer {peer} in {hop.datacenter}"
        return _stopped(hop, peering_causes.UNKNOWN_PEER.found(reason, remedy=remedy)), None
    findings = [as_sentence(finding) for finding in row.findings()]
    if fatal := next((each for each in findings if each.cause in _STOP_CALLS), None):
        return hop.fails(fatal), row
    if broken := next(
        (each for each in findings if each.cause.component is Component.STREAM), None
    ):
        if not row.trust_domain:
            return hop.fails(broken), row
        reason = f"{broken.reason} Calls go on with the last known instances and roots."
        return hop.unknown(replace(broken, reason=reason)), row
    return hop.works(f"The stream of {peer} is up, and its trust bundle is valid."), row


def _imported_hop(facts: Facts, leg: Leg, peer: str, row: PeerRow | None) -> Hop:
    """The mesh endpoints of an imported service are the peer's gateways."""
    service = leg.target.service
    stage = leg.proxies
    plain = facts.instances(service, stage.datacenter, connect=False, peer=peer)
    if plain.error:
        return plain.unknown_hop(Hop(stage.hop, stage.datacenter))
    is_listed = row is not None and go_lower(service) in map(go_lower, row.imported)
    finding = as_sentence(diagnosis.no_peer_gateway(peer, [service]))
    if not (stage.listed.rows or plain.rows or is_listed):
        stage = stage._replace(hop="export")
        finding = as_sentence(diagnosis.not_imported(peer, [service]))
    noun = f"gateways of {peer} for {service}"
    hop = stage_hop(facts, stage, noun, finding, wan=True, unhealthy=lambda *_: finding)
    return replace(hop, datacenter=peer_label(peer))


def imported_instances_hop(facts: Facts, service: str, peer: str, datacenter: str) -> Hop:
    """Evaluates what a lookup of a peer's service finds, whether or not it is in the mesh."""
    found = facts.instances(service, datacenter, connect=False, peer=peer)
    return stage_hop(
        facts,
        stage_of("instances", datacenter, found),
        f"instances of {service} at {peer}",
        as_sentence(diagnosis.not_imported(peer, [service])),
        unhealthy=lambda hop, _: calls.UNHEALTHY_AT_PEER.found(
            hop.reason, peer=peer, service=service
        ),
    )


def _unhealthy_hop(facts: Facts, service: str, peer: str) -> Iterator[Hop]:
    """The peer's gateways are healthy without any instance. It may also route the name to another service."""
    found = facts.instances(service, facts.call.datacenter, connect=False, peer=peer)
    stage = stage_of("destination", peer_label(peer), found)
    if found.rows and stage.is_down:
        reason = f"{peer} reports no healthy instance of {service}."
        yield counted(stage, "instances").unknown(
            calls.UNHEALTHY_AT_PEER.found(reason, peer=peer, service=service)
        )


def _export_hop(facts: Facts, row: PeerRow) -> Hop:
    hop = Hop("export", facts.call.datacenter)
    name = facts.call.destination
    if go_lower(name) not in map(go_lower, row.exported):
        remedy = remedies.export(hop.datacenter, name, row.name)
        reason = f"the service {name} is not exported to {row.name}"
        return _stopped(hop, peering_causes.NOT_EXPORTED.found(reason, remedy=remedy))
    if bad := {key: why for key, why in row.bad_chains.items() if go_lower(key) == go_lower(name)}:
        return _stopped(hop, diagnosis.bad_chain(hop.datacenter, bad))
    return hop.works(f"{hop.datacenter} exports {name} to {row.name}.")


def _handshake_hop(
    facts: Facts, peer: str, gateways: InstanceRows, *, is_local: bool
) -> Iterator[Hop]:
    """Dials what the sidecar dials, and verifies the answer with the peer's roots alone."""
    here = facts.call.datacenter
    hop = Hop("handshake", peer_label(peer))
    read = facts.get(methods.PEERING_READ, PeeringQuery(datacenter=here, name=peer)).response
    roots = "\n".join((read and read.peering and read.peering.peer_ca_pems) or ())
    names = names_of(gateways[0])
    if is_local:
        addresses = gateway_addresses(facts, here)
    else:  # the peer must not make this agent dial its own machine, or look up a name
        chosen = (row.best_address(wan=True) for row in gateways)
        addresses = [at for at in chosen if is_ip(at[0]) and is_routable(at[0])][:DIALS_MAX]
    if not (roots and names and addresses):
        return
    results = [(facts.handshake(Handshake(at, names.sni, roots)), at) for at in addresses]
    outcomes = [
        (found.response or (Reach.NOT_CONNECTED, found.error), host_port(at))
        for found, at in results
    ]
    (reach, error), address = max(outcomes, key=lambda outcome: outcome[0][0].value)
    if reach is Reach.VERIFIED:
        yield hop.works(f"{peer} answers {facts.node} through {address} with a valid certificate.")
        return
    cause, remedy = _of_handshake(reach, here, peer, address, is_local=is_local)
    reason = f"The handshake through {address} fails: {quoted(error)}."
    conclude = hop.fails if reach is Reach.BAD_CERTIFICATE else hop.unknown
    yield conclude(cause.found(reason, remedy=remedy))


def _of_handshake(
    reach: Reach, here: str, peer: str, address: str, *, is_local: bool
) -> tuple[Cause, Remedy]:
    ask = remedies.ask_peer(peer)
    if reach is Reach.BAD_CERTIFICATE:
        return calls.LEAF_INVALID, ask
    if reach is Reach.NOT_CONNECTED:
        mode = investigate('set MeshGateway.Mode = "local" in proxy-defaults')
        remedy = investigate("start the gateway at {address}, or allow TCP to it", address=address)
        only_gateways = () if is_local else provided("only gateways may cross the firewall", mode)
        return calls.NOT_CONNECTED, remedy + only_gateways
    route = investigate(
        "allow TCP from the gateways of {here} to those of {peer}", here=here, peer=peer
    )
    route += provided(
        "this agent is a client without a proxy, which our gateways refuse",
        investigate("run this command on the caller's machine"),
    )
    route += provided(
        "the caller connects from an address that is not in its registration",
        investigate("set peering_source_cidrs in the proxy configuration of our gateways"),
    )
    cause = calls.CONNECTION_CLOSED if reach is Reach.CLOSED else calls.PROXY_SILENT
    return cause, (route + provided(NO_HELP, ask)) if is_local else ask


def _stopped(hop: Hop, finding: Finding) -> Hop:
    return hop.fails(as_sentence(finding))
