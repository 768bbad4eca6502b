"""Follows a call through its discovery chain, and combines the hops into one verdict. It does no I/O.

Envoy moves on if it cannot connect to a target, but not if the target accepts the connection and then refuses
the call.
"""

from collections.abc import Iterator, Sequence
from copy import replace
from typing import NamedTuple

from proconsul.diagnostics.calls.branches import (
    hidden_hop,
    needs_intention_to_see,
    with_grant_hint,
    withheld_entries,
)
from proconsul.diagnostics.calls.conditions import shares
from proconsul.diagnostics.calls.declared import with_declaration
from proconsul.diagnostics.calls.dial import dialled_targets
from proconsul.diagnostics.calls.evaluator import Leg, follow
from proconsul.diagnostics.calls.facts import Fact, Facts, Listed
from proconsul.diagnostics.calls.failover import Vacancy, intended_vacancies, vacancy_of
from proconsul.diagnostics.calls.instances import (
    destination_hop,
    external_hop,
    gateway_hops,
    selection_hop,
)
from proconsul.diagnostics.calls.intentions import intention_hop
from proconsul.diagnostics.calls.measured import explain_denial, explain_silence, measure
from proconsul.diagnostics.calls.names import spelling_in
from proconsul.diagnostics.calls.peers import hops_to_peer, peer_intention_hop
from proconsul.diagnostics.calls.ports import port_hops, ports_of
from proconsul.diagnostics.calls.protocols import protocol_hops
from proconsul.diagnostics.calls.report import Hop, Path, Report, Verdict, mixed, worst
from proconsul.diagnostics.calls.source import Entrance, entrances
from proconsul.diagnostics.calls.trust import certificates_hop, datacenter_hop
from proconsul.domain.catalog.types import MeshGatewayConfig
from proconsul.domain.diagnosis.causes import callers, calls
from proconsul.domain.error_decoder import is_error
from proconsul.domain.errors import QueryNotFoundError
from proconsul.domain.mesh.call.arrival import (
    TargetState,
    fail_over,
    failover_order,
    without_ignored_checks,
)
from proconsul.domain.mesh.call.route import CallingProxy, gateway_mode_of, query_gateway_mode
from proconsul.domain.mesh.discovery_chain import types as chains
from proconsul.domain.mesh.report_names import imported_name
from proconsul.domain.mesh.requests import ConfigEntryQuery, DiscoveryChainRequest
from proconsul.domain.queries.types import PreparedQueryExecuteRequest, PreparedQueryExecuteResponse
from proconsul.rpc import methods
from proconsul.util.quoting import quoted_string

PATHS_MAX = 64
"""Limits the requests to the servers, and the size of the report."""


class _Branch(NamedTuple):
    """A share of the calls, with its first hops and its targets in the order of failover."""

    hops: tuple[Hop, ...]
    targets: Sequence[chains.DiscoveryTarget] = ()
    query_result: PreparedQueryExecuteResponse | None = None
    protocol: str = ""
    """The protocol in which the source's sidecar calls, if it has one."""


class _Hops(NamedTuple):
    """The hops to one target up to the end of the TLS handshake, and those after it."""

    connecting: list[Hop]
    serving: list[Hop]
    is_last_resort: bool = False
    vacancy: Vacancy | None = None

    @property
    def state(self) -> TargetState:
        if (verdict := _all(self.connecting)) is Verdict.FAILS:
            return TargetState.DOWN
        if self.is_last_resort:
            return TargetState.LAST_RESORT
        return TargetState.UP if verdict is Verdict.WORKS else TargetState.UNKNOWN


def diagnose(facts: Facts, known: Sequence[Entrance] = ()) -> Report:
    """Returns the report. It is final if no request was added to `facts.missing`.

    If the entrances are `known`, the source is not evaluated.
    """
    call = facts.call
    paths: list[Path] = []
    verdicts = []
    problems: list[Hop] = []
    for branch in _limited(facts, known or entrances(facts)):
        verdict, own = _follow(facts, branch)
        verdicts.append(verdict)
        paths += own
        if verdict is not Verdict.WORKS:
            used = (hop for path in own if path.role == "used" for hop in path.hops)
            problems += [hop for hop in used if hop.verdict is verdict]
    verdict = mixed(verdicts)
    problem = min(problems, key=lambda hop: hop.verdict is not verdict, default=None)
    source = imported_name(call.source, call.source_peer)
    destination = imported_name(call.destination, call.upstream_peer)
    return Report(source, destination, call.datacenter, verdict, problem, tuple(paths))


def _limited(facts: Facts, found: Sequence[Entrance]) -> Iterator[_Branch]:
    count = 0
    for entrance in found:
        for branch in _branches(facts, entrance):
            count += len(branch.targets) or 1
            if count > PATHS_MAX:
                reason = f"There are more than {PATHS_MAX} paths, and the others were not followed."
                hop = Hop("chain", facts.call.datacenter).unknown(
                    callers.TOO_MANY_PATHS.found(reason)
                )
                yield _Branch((hop,))
                return
            yield branch


def _branches(facts: Facts, entrance: Entrance) -> Iterator[_Branch]:
    name = facts.call.destination
    hop = Hop("chain", facts.call.datacenter)
    first = (*entrance.earlier, entrance.hop)
    if entrance.overrides is None:
        yield _Branch(explain_silence(facts, first))
        return
    if entrance.peer:
        mode = entrance.overrides.override_mesh_gateway
        yield _Branch(
            first, [chains.DiscoveryTarget(service=name, peer=entrance.peer, mesh_gateway=mode)]
        )
        return
    if entrance.is_query:
        yield _of_query(facts, entrance.hop, entrance.overrides)
        return
    found = facts.get(
        methods.DISCOVERY_CHAIN_GET,
        replace(entrance.overrides, name=name, datacenter=hop.datacenter),
    )
    if found.error:
        yield _Branch((*first, found.unknown_hop(hop, f"service:read on {quoted_string(name)}")))
        return
    chain = found.response.chain
    hop = replace(hop, details=tuple(withheld_entries(facts)))
    for share, shared in shares(chain):
        # Our gateways never fail over the calls of peers.
        resolver = replace(shared, failover=None) if facts.call.source_peer else shared
        targets = [chain.targets[key] for key in failover_order(resolver)]
        if facts.call.dial:
            hop, targets = dialled_targets(facts, hop, targets)
            if not targets:
                yield _Branch((*first, hop))
                return
        order = ", or else to ".join(map(target_name, targets[:PATHS_MAX]))
        is_pinned = facts.call.dial and facts.call.upstream_datacenter
        reason = f"It sends {share} to {order}.{'' if is_pinned else _ranking(chain, resolver)}"
        protocol = chain.protocol if entrance.is_sidecar else ""
        yield _Branch((*first, hop.works(reason)), targets, protocol=protocol)


def _ranking(chain: chains.CompiledDiscoveryChain, resolver: chains.DiscoveryResolver) -> str:
    """Returns a sentence about the targets that a `service-failover` entry has added, or ""."""
    failover = resolver.failover
    targets = chain.targets or {}
    if failover is None or not failover.nearest:
        return ""
    ranked = [targets[key] for key in failover.targets or ()]
    shown = [f"{target.datacenter} {target.round_trip_ms} ms" for target in ranked]
    shown += [f"{targets[key].datacenter} unreachable" for key in failover.unreachable or ()]
    found = ", ".join(shown) or "no other one has responded yet, or shares the service"
    return f" A service-failover entry orders the datacenters by round-trip time: {found}."


def _of_query(facts: Facts, source: Hop, overrides: DiscoveryChainRequest) -> _Branch:
    name = facts.call.destination
    hop = Hop("chain", overrides.evaluate_in_datacenter)
    request = PreparedQueryExecuteRequest(
        datacenter=hop.datacenter,
        query_id_or_name=name,
        connect=True,
        caller_datacenter=facts.call.datacenter,
    )
    found = facts.get(methods.PREPARED_QUERY_EXECUTE, request)
    if is_error(found.error, QueryNotFoundError):
        reason = f"There is no prepared query {name}."
        return _Branch((source, hop.fails(callers.NO_QUERY.found(reason))))
    if found.error:
        return _Branch((source, found.unknown_hop(hop)))
    result = found.response
    here = facts.call.datacenter
    mode = overrides.override_mesh_gateway.mode
    entries: list[Fact] = []

    def mode_of(kind: str, name: str) -> str:
        query = ConfigEntryQuery(datacenter=here, kind=kind, name=name)
        entries.append(entry := facts.get(methods.CONFIG_ENTRY_GET, query))
        return gateway_mode_of(entry.response and entry.response.entry)

    if result.datacenter != here:
        mode = query_gateway_mode(mode, result.service, mode_of)
    if failed := next((entry for entry in entries if entry.error), None):
        return _Branch((source, failed.unknown_hop(hop)))
    target = chains.DiscoveryTarget(
        service=result.service,
        datacenter=result.datacenter,
        mesh_gateway=MeshGatewayConfig(mode),
        peer=result.peer_name,
    )
    hop = hop.works(f"The prepared query selects {target_name(target)}.")
    return _Branch((source, hop), [target], result)


def _follow(facts: Facts, branch: _Branch) -> tuple[Verdict, list[Path]]:
    """Returns the verdict of a branch, and a path for each of its targets."""
    if not branch.targets:
        return _all(branch.hops), [Path(facts.call.destination, _all(branch.hops), branch.hops)]
    legs = [_target_hops(facts, target, branch) for target in branch.targets]
    used = fail_over(range(len(legs)), lambda at: legs[at].state)
    outcomes = {_all(legs[at].serving) for at in used}
    # Unless the last used target is known to accept connections, the calls may also find no target at all.
    is_taken = bool(used) and _all(legs[used[-1]].connecting) is Verdict.WORKS
    if not is_taken:
        outcomes.add(Verdict.FAILS)
    # With failover, a service need not run in every target, so its absence is the last explanation.
    used = used or [next((at for at, leg in enumerate(legs) if not _lacks_service(leg)), 0)]
    vacancies = intended_vacancies(branch.targets, [leg.vacancy for leg in legs])
    paths = []
    for at, (target, leg) in enumerate(zip(branch.targets, legs, strict=True)):
        if at in used:
            role = "used"
        elif vacancy := vacancies[at]:
            role = vacancy.value
        else:
            role = "standby" if is_taken and at > used[-1] else "skipped"
        hops = (*branch.hops, *leg.connecting, *leg.serving)
        paths.append(Path(target_name(target), _all(hops), hops, role))
    outcome = outcomes.pop() if len(outcomes) == 1 else Verdict.UNKNOWN
    return worst((_all(branch.hops), outcome)), paths


def _lacks_service(leg: _Hops) -> bool:
    return any(hop.has_cause(calls.NOT_REGISTERED) for hop in leg.connecting)


def _target_hops(facts: Facts, target: chains.DiscoveryTarget, branch: _Branch) -> _Hops:
    name = target.service
    here = facts.call.datacenter
    there = target.datacenter
    result = branch.query_result
    selected = Listed(without_ignored_checks(result.nodes or ())) if result else None
    leg = follow(facts, CallingProxy(here, is_built_in=bool(facts.call.dial)), target, selected)
    if peer := target.peer:
        return _Hops(hops_to_peer(facts, leg, peer), [peer_intention_hop(facts, name, peer)])
    connecting = gateway_hops(facts, leg)
    if there != here:
        servers = datacenter_hop(facts, there)
        connecting = [servers] if servers.verdict is Verdict.FAILS else [*connecting, servers]
        if servers.verdict is not Verdict.WORKS:  # intentions are replicated, so our copy will do
            intention = intention_hop(facts, name, there, (), copy=here)
            return _Hops(measure(facts, leg, connecting), [intention])
    return _in_datacenter(facts, leg, branch, connecting)


def _in_datacenter(facts: Facts, leg: Leg, branch: _Branch, earlier: list[Hop]) -> _Hops:
    """Adds the hops in the target's datacenter, whose servers answer."""
    target = leg.target
    name = spelling_in(leg.proxies.listed.rows, target.service)
    there = target.datacenter
    healthy = leg.proxies.arrival.healthy
    is_pinned = facts.call.dial and facts.call.upstream_datacenter
    if is_pinned and leg.route.has_gateways and vacancy_of(facts, target) is Vacancy.DRAINED:
        # The command asks no server there, and a drained proxy still listens.
        leg = leg._replace(proxies=leg.proxies._replace(is_behind_gateway=True))
    destination = destination_hop(facts, leg)
    result = branch.query_result
    needs_plain_name = result and not (result.ignores_labels or result.is_subset_served)
    if healthy and needs_plain_name and leg.route.has_gateways:
        destination = selection_hop(facts, target, destination, leg.proxies.listed.rows)
    if destination.has_cause(calls.NOT_REGISTERED) and needs_intention_to_see(facts, there):
        return _Hops([*earlier, hidden_hop(facts, name, there)], [], vacancy=Vacancy.ABSENT)
    serving = [explain_denial(facts, intention_hop(facts, name, there, healthy), name)]
    if not ports_of(healthy).is_further(facts.call.device_port, is_udp=facts.call.is_udp):
        serving += protocol_hops(facts, target, healthy, branch.protocol)
    serving += [external_hop(facts, target, leg.external)] if leg.external else []
    destination = with_declaration(facts, with_grant_hint(facts, destination), name)
    connecting = [*earlier, destination, certificates_hop(facts, there)]
    connecting += port_hops(facts, name, there, healthy)
    last = serving[-1] if leg.external else destination
    # ACLs may hide the instances that make it work.
    is_down = (leg.external or leg.proxies).is_down and not last.has_cause(calls.HIDDEN)
    vacancy = vacancy_of(facts, target) if is_down else None
    return _Hops(measure(facts, leg, connecting), serving, is_down, vacancy)


def _all(hops: Sequence[Hop]) -> Verdict:
    return worst(hop.verdict for hop in hops)


def target_name(target: chains.DiscoveryTarget) -> str:
    """Returns `Path.target` for a target of a chain."""
    subset = f" (subset {target.service_subset})" if target.service_subset else ""
    return f"{target.service}{subset}{place_of(target.datacenter, target.peer or '')}"


def place_of(datacenter: str, peer: str) -> str:
    """Returns the end of `Path.target` for a target in this peer, or else in this datacenter."""
    return f" of the peer {peer}" if peer else f" in {datacenter}"
