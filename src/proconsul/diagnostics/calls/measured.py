"""Adds measurements to what the catalog says about a route: handshakes, clocks, and the servers' probes.

The catalog does not know firewalls, hung proxies or leaf certificates. A handshake from this agent shows
whether the route works. If it does not, the diagnosis of `federation status` says why. This does no I/O.

An agent outside of the source's datacenter goes through its own gateways, and relies on the probes of the
source's servers for the call's route. It makes no handshake across datacenters for a call without gateways.
"""

from collections.abc import Iterator, Sequence
from copy import replace
from itertools import combinations

import msgspec

from proconsul.diagnostics.calls.dead_tokens import dead_token_hops
from proconsul.diagnostics.calls.evaluator import Leg
from proconsul.diagnostics.calls.facts import Fact, Facts
from proconsul.diagnostics.calls.handshake import Handshake, Reach
from proconsul.diagnostics.calls.instances import restart_sidecars
from proconsul.diagnostics.calls.intentions import intention_hop
from proconsul.diagnostics.calls.relays import no_relay, with_route
from proconsul.diagnostics.calls.report import Hop, Verdict, as_sentence, shortened, worst
from proconsul.diagnostics.calls.trust import trusted_roots
from proconsul.diagnostics.overview.findings import problem_of
from proconsul.domain.catalog.kubernetes import namespace_of
from proconsul.domain.catalog.types import CONNECT_PROXY, CheckServiceNode
from proconsul.domain.diagnosis.catalog import received_finding
from proconsul.domain.diagnosis.causes import callers, calls, intentions, routes
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.error_decoder import is_error
from proconsul.domain.errors import AccessDeniedError
from proconsul.domain.federation.remedies import (
    NO_HELP,
    Clause,
    investigate,
    provided,
    remedy_text,
    restart_agent,
)
from proconsul.domain.federation.states import ServerReportRequest
from proconsul.domain.mesh.call.arrival import InstanceRows
from proconsul.domain.mesh.local_listeners import is_outbound_only
from proconsul.domain.options import DCSpecificRequest
from proconsul.federation.status.faults import clock_skew
from proconsul.federation.status.reports import ProbeReport
from proconsul.mesh.envoy.names import caller_hints, port_hints, service_sni
from proconsul.rpc import methods
from proconsul.util.address import Address, host_port

DIALS_MAX = 3
"""How many gateways or proxies are dialled for one hop."""
_ROUTE_HOPS = frozenset({"local-gateway", "relay", "remote-gateway", "datacenter", "handshake"})


def measure(facts: Facts, leg: Leg, hops: list[Hop]) -> list[Hop]:
    """Returns the hops to a target with those that are measured."""
    here = facts.call.datacenter
    there = leg.target.datacenter
    if not facts.can_measure or any(
        h.verdict is Verdict.FAILS and h.hop not in _ROUTE_HOPS for h in hops
    ):
        return hops
    misses = facts.misses
    if _verdict(hops) is not Verdict.FAILS:
        hops = [*hops, *_to_destination(facts, leg), *_to_source(facts, leg)]
    hops = _with_relay(facts, leg, hops)
    is_silent = bool(facts.roots(there).error)
    causes = list(_clocks(facts, [here] if is_silent else [here, there]))
    is_proven = facts.home == here and not any(hop.cause for hop in hops if hop.hop in _ROUTE_HOPS)
    if here != there and not is_proven and facts.misses == misses:  # the probes may take seconds
        if is_silent or leg.route.has_gateways:
            causes += _federation(facts, here, there)
        if is_silent and not causes and facts.home != here:
            causes += _federation(facts, facts.home, there)
    elif here != there and facts.misses == misses and leg.route.has_gateways:
        # A handshake may fit into small packets.
        causes += (hop for hop in _federation(facts, here, there) if hop.has_cause(routes.PATH_MTU))
    if _verdict(hops) is not Verdict.FAILS:
        hops = [*hops, *_reported_tokens(facts, there, leg.proxies.arrival.healthy)]
    # A cause comes before its symptoms, and is as certain as they are.
    verdict = worst((Verdict.UNKNOWN, _verdict(hops)))
    found = [replace(hop, verdict=verdict) for hop in causes if hop.hop != "probes"]
    return [*found, *hops, *(hop for hop in causes if hop.hop == "probes")]


def explain_silence(facts: Facts, hops: Sequence[Hop]) -> tuple[Hop, ...]:
    """Puts the cause first if the source's datacenter does not answer this agent."""
    here = facts.call.datacenter
    if facts.can_measure and here != facts.home and hops[-1].has_cause(calls.UNANSWERED):
        return (
            *(hop for hop in _federation(facts, facts.home, here) if hop.hop != "probes"),
            *hops,
        )
    return tuple(hops)


def explain_denial(facts: Facts, hop: Hop, service: str) -> Hop:
    """Names replication as the cause if only an outdated copy of the intentions denies the call."""
    here = facts.call.datacenter
    there = hop.datacenter
    if not facts.can_measure or hop.verdict is not Verdict.FAILS or here == there:
        return hop
    if hop.has_cause(intentions.FIRST_PORT_ONLY):  # Our copy does not know the device's ports.
        return hop
    if intention_hop(facts, service, there, (), copy=here).verdict is not Verdict.WORKS:
        return hop
    report = _probe_report(facts, there, here).response
    if (
        error := next((row.last_error for row in report.replicas if row.last_error), "")
        if report
        else ""
    ):
        reason = f"{hop.reason} {here} allows it, but {there} cannot replicate: {shortened(error)}"
        return hop.fails(intentions.OUTDATED.found(reason, datacenter=there))
    return hop


def _verdict(hops: Sequence[Hop]) -> Verdict:
    return worst(hop.verdict for hop in hops)


def _probe_report(facts: Facts, datacenter: str, towards: str) -> Fact:
    """Returns the servers' probes, or without `operator:read` their part about links."""
    request = ServerReportRequest(datacenter=datacenter, towards=towards)
    found = facts.get(methods.INTERNAL_FEDERATION_SURVEY, request)
    if is_error(found.error, AccessDeniedError):
        links = facts.get(methods.INTERNAL_FEDERATION_LINKS, request)
        found = found if links.error else links
    try:
        return (
            found
            if found.error
            else Fact(msgspec.json.decode(found.response.document, type=ProbeReport))
        )
    except msgspec.DecodeError as error:
        return Fact(error=str(error))


def _with_relay(facts: Facts, leg: Leg, hops: list[Hop]) -> list[Hop]:
    """Adds the route in use if there are relays, and if the token may read the servers' probes."""
    here = facts.call.datacenter
    there = leg.target.datacenter
    if not leg.route.has_gateways or (choices := facts.next_hops(here, there)) == (there,):
        return hops
    report = _probe_report(facts, here, there).response
    if not (probe := report and report.towards(there)):
        return hops
    if leg.route.has_own_gateways:
        return with_route(hops, probe)
    is_proven = facts.home == here and any(h.hop == "handshake" and not h.cause for h in hops)
    if probe.via and there in choices and not is_proven:
        return [no_relay(here, f"The link from {here} to {there} is broken"), *hops]
    return hops


def _federation(facts: Facts, here: str, there: str) -> Iterator[Hop]:
    """Yields the first fault that the servers of `here` find on the route to `there`."""
    found = _probe_report(facts, here, there)
    if found.error:
        if is_error(found.error, AccessDeniedError) or facts.home != here:
            yield found.unknown_hop(Hop("probes", here), "operator:read")
        return
    rows = filter(None, map(found.response.towards, (there, here)))
    if fault := next((fault for row in rows for fault in row.outbound_faults()), None):
        problem = problem_of(fault)
        hop = Hop("federation", there, suspects=problem.suspects)
        yield hop.unknown(received_finding(problem))


def _reported_tokens(facts: Facts, there: str, proxies: InstanceRows) -> Iterator[Hop]:
    """Reads the report of this agent's servers, which a call through gateways needs anyway."""
    call = facts.call
    if not (proxies and facts.authorizer.operator_read()):
        return
    towards = call.datacenter if there == facts.home else there
    if report := _probe_report(facts, facts.home, towards).response:
        yield from dead_token_hops(facts, report, Hop("destination", there), proxies)
        if not (call.source_peer or call.dial):
            rows = facts.instances(call.source, call.datacenter, connect=True).rows
            yield from dead_token_hops(facts, report, Hop("source", call.datacenter), rows)


def _clocks(facts: Facts, datacenters: Sequence[str]) -> Iterator[Hop]:
    """Compares the clocks of a server in each datacenter, and of this agent. Consul's servers do not tell."""
    ahead_s = []
    for name in dict.fromkeys(datacenters):
        found = facts.get(methods.STATUS_CLOCK, DCSpecificRequest(datacenter=name))
        if not found.error:
            ahead_s.append(((name, found.response.node), found.response.unix_s - found.received_at))
    for (ours, our_s), (theirs, their_s) in combinations([*ahead_s, (("", facts.node), 0.0)], 2):
        if skew := clock_skew(ours, theirs, their_s - our_s):
            finding = skew.cause.found(skew.reason, remedy=skew.remedy)
            yield Hop("clocks", datacenters[-1]).unknown(as_sentence(finding))
            return


def _to_destination(facts: Facts, leg: Leg) -> Iterator[Hop]:
    """Dials what the source's sidecar dials. An agent in another datacenter uses the gateways there."""
    here = facts.call.datacenter
    there = leg.target.datacenter
    target = leg.target
    proxies = leg.proxies.arrival.healthy
    has_gateways = leg.route.has_gateways
    if target.external or not (has_gateways or facts.home in (here, there)):
        return
    leaves_site = facts.home == here != there and not leg.route.has_own_gateways
    if leaves_site and there not in facts.next_hops(here, there):
        return  # the topology excludes this link
    if has_gateways:
        addresses = gateway_addresses(facts, there if leaves_site else facts.home)
    else:
        addresses = [row.best_address(wan=there != facts.home) for row in proxies[:DIALS_MAX]]
    name = _server_name(facts, target.service, there, target.service_subset)
    hop = _dial(facts, Hop("handshake", there), addresses, name, proxies, _port_hints(facts, leg))
    if hop and hop.has_cause(calls.NOT_CONNECTED) and has_gateways and leaves_site:
        mode = investigate('set MeshGateway.Mode = "local"')
        only_gateways = provided("only gateways may cross the firewall", mode)
        hop = hop.with_steps(only_gateways + provided("proxies may cross it", hop.steps))
    if hop and hop.has_cause(calls.PROXY_SILENT, calls.CONNECTION_CLOSED) and has_gateways:
        other = investigate(
            "allow TCP from the gateways of {there} to the proxy, and give their token "
            "service:read on {service}",
            there=there,
            service=target.service,
        )
        hop = hop.with_steps(hop.steps + provided(NO_HELP, other))
    yield from filter(None, [hop])


def _port_hints(facts: Facts, leg: Leg) -> tuple[str, ...]:
    """The catalog has the ports of a device, but only its proxy shows whether it serves them."""
    call = facts.call
    if call.source_peer or not call.device_port:  # A peer's call has other filter chains.
        return ()
    target = leg.target
    access = intention_hop(facts, target.service, target.datacenter, leg.proxies.arrival.healthy)
    if access.verdict is not Verdict.WORKS:  # A port that admits nobody has no filter chain.
        return ()
    hints = caller_hints(call.source, call.datacenter)
    return port_hints(call.device_port, hints, is_udp=call.is_udp)


def _to_source(facts: Facts, leg: Leg) -> Iterator[Hop]:
    """A sidecar shows the same certificate to its callers as to its upstreams."""
    call = facts.call
    # Otherwise our sidecars with that name have nothing to do with the call.
    if call.source_peer or call.dial:
        return
    service = leg.target.service
    found = facts.instances(call.source, call.datacenter, connect=True).rows
    rows = [row for row in found if row.service.kind == CONNECT_PROXY and not row.is_critical]
    for row in rows:
        is_ours = (call.datacenter, row.node.node) == (facts.home, facts.node)
        if is_ours and row.service.id in facts.sidecars:
            authorizer = facts.sidecars[row.service.id]
            if not (authorizer and authorizer.service_read(service) and authorizer.node_read("")):
                reason = (
                    f"The token of {row.service.id} is unknown, or may not read {service} and all "
                    "nodes, so the sidecar's endpoints may be old or missing."
                )
                finding = token_finding(facts, call.source, reason)
                yield Hop("source", call.datacenter).unknown(finding)
    rows = [row for row in rows if not is_outbound_only(row.service.meta)]
    addresses = [row.best_address(wan=False) for row in rows[:DIALS_MAX]]
    if facts.home != call.datacenter:
        addresses = gateway_addresses(facts, facts.home) if rows and leg.route.has_gateways else []
    name = _server_name(facts, call.source, call.datacenter)
    hop = _dial(facts, Hop("source", call.datacenter), addresses, name, rows)
    # The call does not need this port, and an application that only calls does not listen behind it.
    harmless = (calls.NOT_CONNECTED, calls.CONNECTION_CLOSED, calls.CALLER_REFUSED)
    if hop and hop.cause and not hop.has_cause(*harmless):
        yield hop


def token_finding(facts: Facts, service: str, reason: str) -> Finding:
    """Returns the finding for a sidecar on this agent's machine whose token lacks permissions."""
    return callers.PROXY_TOKEN.found(reason, node=facts.node, service=service)


def gateway_addresses(facts: Facts, datacenter: str) -> list[Address]:
    """Returns the addresses at which this agent dials the first healthy mesh gateways of a datacenter."""
    rows = [row for row in facts.gateways(datacenter, datacenter).rows if not row.is_critical]
    return [row.best_address(wan=datacenter != facts.home) for row in rows[:DIALS_MAX]]


def _server_name(facts: Facts, service: str, datacenter: str, subset: str = "") -> str:
    roots = facts.roots(facts.call.datacenter).response
    return service_sni(service, datacenter, roots.trust_domain if roots else "", subset=subset)


def answers_now(facts: Facts, proxy: CheckServiceNode) -> bool:
    """Returns True if a proxy of the source accepts this agent's connection.

    The result of its health check is up to one interval old, so it may have started since. Envoy closes
    the connection before the handshake if its application only makes calls.
    """
    here = facts.call.datacenter
    roots = trusted_roots(facts, here) if facts.can_measure and facts.home == here else None
    if not roots or not roots.roots:
        return False
    pem = "\n".join(root.root_cert for root in roots.roots)
    name = _server_name(facts, facts.call.source, here)
    result = facts.handshake(Handshake(proxy.best_address(wan=False), name, pem)).response
    return result is not None and result.reach in (Reach.VERIFIED, Reach.CLOSED)


def _dial(
    facts: Facts,
    hop: Hop,
    addresses: Sequence[Address],
    name: str,
    proxies: InstanceRows,
    alpn: tuple[str, ...] = (),
) -> Hop | None:
    """Evaluates the handshake that got furthest, since Envoy tries other addresses, too."""
    roots = trusted_roots(facts, hop.datacenter)
    if not addresses or not roots or not roots.roots:
        return None
    pem = "\n".join(root.root_cert for root in roots.roots)
    exits = gateway_addresses(facts, facts.home) if hop.datacenter != facts.home else []
    results = [
        (facts.handshake(Handshake(at, name, pem, at in exits, alpn)), host_port(at))
        for at in addresses
    ]
    if failed := next((found for found, _ in results if found.error), None):
        return failed.unknown_hop(hop)
    best, address = max(results, key=lambda result: result[0].response.reach.value)
    reach, error = best.response
    conclude = hop.fails if len(proxies) <= 1 else hop.unknown  # other proxies may work
    cause = calls.CONNECTION_CLOSED if reach is Reach.CLOSED else calls.PROXY_SILENT
    if reach in (Reach.NOT_ANSWERED, Reach.CLOSED) and facts.home not in (
        facts.call.datacenter,
        hop.datacenter,
    ):
        reason = f"No proxy answers from {facts.home}, but the call takes another route: {error}"
        remedy = investigate("ask an agent of {datacenter}", datacenter=facts.call.datacenter)
        return hop.unknown(cause.found(reason, remedy=remedy))
    match reach:
        case Reach.VERIFIED:
            return hop.works(
                f"A proxy answers {facts.node} through {address} with a valid certificate."
            )
        case Reach.NOT_CONNECTED:
            reason = f"{facts.node} cannot connect: {error}"
            return hop.unknown(calls.NOT_CONNECTED.found(reason, values={"address": address}))
        case Reach.REFUSED:
            reason = (
                f"The gateway {address} leads only proxies and servers to other datacenters, and does"
                f" not know the address from which {facts.node} connects."
            )
            return hop.unknown(calls.CALLER_REFUSED.found(reason))
        case Reach.NO_PORT:
            reason = f"The proxy behind {address} does not serve the port {facts.call.port_text}."
            remedy = investigate("upgrade the device's machine, and run `proconsul status` there")
            return conclude(calls.NO_PORT.found(reason, remedy=remedy))
        case Reach.NOT_ANSWERED | Reach.CLOSED:
            reason = f"No proxy answers a TLS handshake through {address}: {error}"
            return conclude(cause.found(reason, values={"restart": restart_sidecars(proxies)}))
        case _:
            nodes = [row.node.node for row in proxies[:DIALS_MAX]]
            reason = f"The proxy behind {address} has no valid certificate: {error}"
            are_pods = proxies and namespace_of(proxies[0].service)
            of_agents = remedy_text(restart_agent("", nodes))
            if not nodes:
                of_agents = "on its node, run `systemctl restart proconsul`"
            restart = restart_sidecars(proxies) if are_pods else Clause(of_agents)
            return conclude(calls.LEAF_INVALID.found(reason, values={"restart": restart}))
