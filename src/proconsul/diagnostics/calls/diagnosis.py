"""Follows a call through its discovery chain, and combines the hops into one verdict. It does no I/O.

Failover is that of `mesh/envoy/upstreams.py`: Envoy moves on if it cannot connect to a target, but not if the
target accepts the connection and then refuses the call. A terminating gateway of a failing service is
used only if there is nothing else.
"""

from collections.abc import Iterator, Sequence
from copy import replace
from typing import NamedTuple

from msgspec import UNSET

from proconsul.diagnostics.calls.branches import (
    hidden_hop,
    needs_intention_to_see,
    with_grant_hint,
    withheld_entries,
)
from proconsul.diagnostics.calls.conditions import conditions
from proconsul.diagnostics.calls.dial import dialled_targets
from proconsul.diagnostics.calls.facts import Fact, Facts
from proconsul.diagnostics.calls.instances import (
    destination_hop,
    external_hop,
    gateway_hops,
    selection_hop,
)
from proconsul.diagnostics.calls.intentions import intention_hop
from proconsul.diagnostics.calls.measured import explain_denial, explain_silence, measure
from proconsul.diagnostics.calls.peers import hops_to_peer, peer_intention_hop
from proconsul.diagnostics.calls.protocols import protocol_hops
from proconsul.diagnostics.calls.report import Hop, Path, Report, Verdict, mixed, worst
from proconsul.diagnostics.calls.source import Entrance, entrances
from proconsul.diagnostics.calls.trust import certificates_hop, datacenter_hop
from proconsul.diagnostics.failover import DRAINS, Vacancy, intended_vacancies
from proconsul.domain.catalog.types import MeshGatewayConfig
from proconsul.domain.diagnosis.catalog import cause_named
from proconsul.domain.diagnosis.causes import callers, calls, intentions
from proconsul.domain.error_decoder import is_error
from proconsul.domain.errors import QueryNotFoundError
from proconsul.domain.mesh.call.arrival import (
    failover_order,
    is_terminating,
    proxy_filter,
    without_ignored_checks,
)
from proconsul.domain.mesh.call.route import first_gateways, gateway_mode_entries, gateway_mode_of
from proconsul.domain.mesh.config_entries.kinds import ServiceRouteHTTPMatch
from proconsul.domain.mesh.discovery_chain import types as chains
from proconsul.domain.mesh.requests import ConfigEntryQuery, DiscoveryChainRequest
from proconsul.domain.peering.report_names import imported_name
from proconsul.domain.queries.types import PreparedQueryExecuteRequest
from proconsul.rpc import methods
from proconsul.util.quoting import quoted_string

PATHS_MAX = 64
"""Limits the requests to the servers, and the size of the report."""
_EVERY_REQUEST = (None, ServiceRouteHTTPMatch(), ServiceRouteHTTPMatch(path_prefix="/"))


class _Branch(NamedTuple):
    """A share of the calls, with its first hops and its targets in the order of failover."""

    hops: tuple[Hop, ...]
    targets: Sequence[chains.DiscoveryTarget] = ()
    query_result: Fact | None = None
    protocol: str = ""
    """The protocol in which the source's sidecar calls, if it has one."""


class _Leg(NamedTuple):
    """The hops to one target up to the end of the TLS handshake, and those after it."""

    connecting: list[Hop]
    serving: list[Hop]
    is_last_resort: bool = False

    @property
    def lacks_service(self) -> bool:
        return any(hop.has_cause(calls.NOT_REGISTERED) for hop in self.connecting)

    @property
    def vacancy(self) -> Vacancy | None:
        for hop in (*self.connecting, *self.serving):
            if hop.has_cause(
                calls.NOT_REGISTERED, calls.OUTBOUND_ONLY, intentions.HIDDEN_FROM_BRANCH
            ):
                return Vacancy.ABSENT
            if hop.hop in ("destination", "external-service") and hop.has_cause(*DRAINS):
                return Vacancy.DRAINED
        return None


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
    for share, shared in _shares(chain):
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


def _shares(chain: chains.CompiledDiscoveryChain) -> Iterator[tuple[str, chains.DiscoveryResolver]]:
    """Yields the resolvers that get calls, each with a description of these calls."""
    nodes = chain.nodes or {}
    routes = nodes[chain.start_node].routes or [chains.DiscoveryRoute(next_node=chain.start_node)]
    for number, route in enumerate(routes):
        match = route.definition.match.http if route.definition and route.definition.match else None
        is_last = (match and replace(match, case_insensitive=UNSET)) in _EVERY_REQUEST
        share = f"requests with {conditions(match)}"
        if is_last:
            share = "all other requests" if number else f"all {chain.protocol} calls"
        for split in nodes[route.next_node].splits or [chains.DiscoverySplit(100, route.next_node)]:
            if split.weight and (resolver := nodes[split.next_node].resolver):
                yield (share if split.weight == 100 else f"{split.weight:g}% of {share}"), resolver
        if is_last:
            return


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
    for kind, key in gateway_mode_entries(result.service):
        if not mode and result.datacenter != here:
            entry = facts.get(
                methods.CONFIG_ENTRY_GET, ConfigEntryQuery(datacenter=here, kind=kind, name=key)
            )
            if entry.error:
                return _Branch((source, entry.unknown_hop(hop)))
            mode = gateway_mode_of(entry.response.entry)
    target = chains.DiscoveryTarget(
        service=result.service,
        datacenter=result.datacenter,
        mesh_gateway=MeshGatewayConfig(mode),
        peer=result.peer_name,
    )
    hop = hop.works(f"The prepared query selects {target_name(target)}.")
    result = replace(result, nodes=without_ignored_checks(result.nodes or ()))
    return _Branch((source, hop), [target], Fact(result))


def _follow(facts: Facts, branch: _Branch) -> tuple[Verdict, list[Path]]:
    """Returns the verdict of a branch, and a path for each of its targets."""
    if not branch.targets:
        return _all(branch.hops), [Path(facts.call.destination, _all(branch.hops), branch.hops)]
    paths = []
    outcomes = set()
    is_taken = False
    legs = [_target_hops(facts, target, branch) for target in branch.targets]
    has_healthy = any(
        _all(leg.connecting) is not Verdict.FAILS and not leg.is_last_resort for leg in legs
    )
    vacancies = intended_vacancies(branch.targets, [leg.vacancy for leg in legs])
    for target, leg, vacancy in zip(branch.targets, legs, vacancies, strict=True):
        connecting, serving, is_last_resort = leg
        is_skipped = _all(connecting) is Verdict.FAILS or (is_last_resort and has_healthy)
        role = "standby" if is_taken else "skipped" if is_skipped else "used"
        if role == "used":  # or perhaps used, if it is unknown whether Envoy can connect
            outcomes.add(_all(serving))
            is_taken = _all(connecting) is Verdict.WORKS
        elif vacancy:
            role = vacancy.value
        hops = (*branch.hops, *connecting, *serving)
        paths.append(Path(target_name(target), _all(hops), hops, role))
    if not outcomes:
        # With failover, a service need not run in every target, so its absence is the last explanation.
        first = next((at for at, leg in enumerate(legs) if not leg.lacks_service), 0)
        paths[first] = replace(paths[first], role="used")
    if not is_taken:
        outcomes.add(Verdict.FAILS)
    outcome = outcomes.pop() if len(outcomes) == 1 else Verdict.UNKNOWN
    return worst((_all(branch.hops), outcome)), paths


def _target_hops(facts: Facts, target: chains.DiscoveryTarget, branch: _Branch) -> _Leg:
    name = target.service
    here = facts.call.datacenter
    there = target.datacenter
    if peer := target.peer:
        return _Leg(hops_to_peer(facts, target, peer), [peer_intention_hop(facts, name, peer)])
    connecting = gateway_hops(facts, target)
    if there != here:
        servers = datacenter_hop(facts, there)
        connecting = [servers] if servers.verdict is Verdict.FAILS else [*connecting, servers]
        if servers.verdict is not Verdict.WORKS:  # intentions are replicated, so our copy will do
            return _Leg(
                measure(facts, target, connecting, ()),
                [intention_hop(facts, name, there, (), copy=here)],
            )
    proxies = branch.query_result or facts.instances(
        name, there, connect=True, subset=proxy_filter(target.subset)
    )
    destination, healthy = destination_hop(facts, target, proxies)
    result = branch.query_result.response if branch.query_result else None
    needs_plain_name = result and not (result.ignores_labels or result.is_subset_served)
    if healthy and needs_plain_name and first_gateways(target, here):
        destination = selection_hop(facts, target, destination, proxies.response.nodes)
    if destination.has_cause(calls.NOT_REGISTERED) and needs_intention_to_see(facts, there):
        return _Leg([*connecting, hidden_hop(facts, name, there)], [])
    serving = [explain_denial(facts, intention_hop(facts, name, there, healthy), name)]
    serving += protocol_hops(facts, target, healthy, branch.protocol)
    connecting += [with_grant_hint(facts, destination), certificates_hop(facts, there)]
    connecting = measure(facts, target, connecting, healthy)
    if not any(map(is_terminating, healthy)):
        return _Leg(connecting, serving)
    behind = external_hop(facts, target)
    is_failing = (
        behind.has_cause(calls.NO_EXTERNAL_INSTANCE, calls.UNHEALTHY)
        or cause_named(behind.cause).is_planned
    )
    if is_failing and not all(map(is_terminating, healthy)):  # the other proxies get all calls
        return _Leg(connecting, serving)
    return _Leg(connecting, [*serving, behind], is_failing)


def _all(hops: Sequence[Hop]) -> Verdict:
    return worst(hop.verdict for hop in hops)


def target_name(target: chains.DiscoveryTarget) -> str:
    """Returns `Path.target` for a target of a chain."""
    subset = f" (subset {target.service_subset})" if target.service_subset else ""
    return f"{target.service}{subset}{place_of(target.datacenter, target.peer or '')}"


def place_of(datacenter: str, peer: str) -> str:
    """Returns the end of `Path.target` for a target in this peer, or else in this datacenter."""
    return f" of the peer {peer}" if peer else f" in {datacenter}"
