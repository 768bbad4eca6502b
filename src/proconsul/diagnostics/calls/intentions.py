"""Explains whether the destination lets the source in, and how to allow a call that it denies."""

from collections.abc import Sequence
from copy import replace

from msgspec import UNSET

from proconsul.diagnostics.calls.conditions import conditions
from proconsul.diagnostics.calls.evaluator import admit
from proconsul.diagnostics.calls.facts import Fact, Facts
from proconsul.diagnostics.calls.ports import ports_of
from proconsul.diagnostics.calls.report import DETAILS_MAX, Hop
from proconsul.domain.branch_config.entries import WITHHELD
from proconsul.domain.diagnosis.causes import intentions
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.federation.remedies import Remedy, at_centre, investigate
from proconsul.domain.mesh import requests as m
from proconsul.domain.mesh import requests as mesh_requests
from proconsul.domain.mesh.call.access import (
    REQUIRE_JWT,
    CallAccess,
    CalledSide,
    Caller,
    Decision,
    Enforcer,
    Policy,
    Reason,
    at_further_port,
    decide,
)
from proconsul.domain.mesh.call.arrival import InstanceRows
from proconsul.domain.mesh.called_sites import cannot_tell
from proconsul.domain.mesh.caller_sites import CallerSite
from proconsul.domain.mesh.config_entries.extensions.scope import inbound_guards
from proconsul.domain.mesh.config_entries.intention_permissions import (
    IntentionPermission,
    provider_names,
)
from proconsul.domain.mesh.destination_names import scope_of, with_scope
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.mesh.intentions.repair import DeniedCall
from proconsul.domain.mesh.report_names import imported_name
from proconsul.domain.mesh.source_names import with_datacenter
from proconsul.domain.peering import remedies
from proconsul.rpc import methods
from proconsul.util.quoting import quoted_string


def intention_hop(
    facts: Facts, service: str, datacenter: str, proxies: InstanceRows, *, copy: str = ""
) -> Hop:
    """Evaluates a call to `proxies` in `datacenter`, by its intentions or those of the datacenter `copy`."""
    hop = Hop("intention", copy or datacenter)
    branches = known_branches(facts)
    for reader in (facts.home, copy):
        if reader in branches and reader != datacenter:
            return _cannot_tell(facts, hop, reader, datacenter)
    found = _matches(facts, service, hop.datacenter)
    if found.error:
        return found.unknown_hop(hop, f"intentions:read on the service {quoted_string(service)}")
    call = facts.call
    caller = Caller(call.source, call.datacenter, call.source_peer)
    policy = Policy.of_match(found.response, default_allows=facts.default_allows)
    access, decision = admit(
        facts, caller, service, datacenter, policy=policy, proxies=lambda: proxies
    )
    seeing_requests = CalledSide(service, datacenter, Enforcer.ENVOY_HTTP)
    is_further_port = ports_of(proxies).is_further(call.device_port, is_udp=call.is_udp)
    # These verdicts depend on the service's protocol or extensions.
    if decision.reason is Reason.NEEDS_HTTP or is_further_port:
        settings = facts.settings(service, datacenter)
        if settings.error:
            return settings.unknown_hop(hop, f"service:read on {quoted_string(service)}")
        if is_further_port:
            guards = inbound_guards(settings.response.envoy_extensions)
            first = decide(caller, seeing_requests, policy)
            decision = at_further_port(first, has_authorizer=bool(guards))
            access = decision.access
    if datacenter in branches and facts.home not in ("", datacenter):
        decision = _with_scope(facts, decision, caller, seeing_requests)
    remedy = allowing_remedy(facts, service, datacenter, decision.intention)
    if decision.reason is Reason.DEFAULT:
        # The servers answer for their own service of that name, which may have other intentions.
        has_sites = any(row.source_datacenter or row.is_scoped for row in policy.intentions)
        return _by_default(
            facts, hop, service, remedy, is_comparable=not (caller.peer or has_sites)
        )
    if decision.reason is Reason.PERMISSIONS:
        return _by_permissions(hop, _name(facts, decision), decision, call.path)
    if access is CallAccess.ALLOWED:
        return hop.works(f"{_name(facts, decision)} allows the call.")
    conclude = hop.fails if access is CallAccess.DENIED else hop.depends
    return conclude(_denial(facts, decision, service, datacenter, remedy))


def _name(facts: Facts, decision: Decision) -> str:
    """Returns the subject of a sentence about a decision."""
    if (row := decision.intention) is None:
        return "The default policy"
    source = imported_name(
        with_datacenter(row.source_datacenter or "", row.source_name), facts.call.source_peer
    )
    return f"The intention {source} => {with_scope(scope_of(row), row.destination_name)}"


def _denial(
    facts: Facts, decision: Decision, service: str, datacenter: str, remedy: Remedy
) -> Finding:
    """Returns the finding for a decision that denies the whole connection."""
    call = facts.call
    site = call.datacenter
    row = decision.intention or ixn.Intention()
    denies = f"{_name(facts, decision)} denies the call"
    if row.description == WITHHELD and decision.reason is not Reason.OTHER_SPELLING:
        reason = f"{denies}, because its conditions are withheld from this branch."
        return intentions.WITHHELD.found(reason, datacenter=datacenter)
    match decision.reason:
        case Reason.REMOVED_DATACENTER:
            reason = f"{site} was removed from the federation, so its calls are denied."
            return intentions.DENIED.found(reason, remedy=investigate("invite it again"))
        case Reason.UNNAMED_BRANCH:
            reason = f"{site} is a branch, and no intention for {service} names it or all branches."
        case Reason.UNNAMED_PERSON:
            reason = f"{call.source} is an identity of people, so only an intention with its name admits it."
        case Reason.NEEDS_ENVOY:
            return intentions.BRANCH_NEEDS_ENVOY.found()
        case Reason.NEEDS_HTTP:
            reason = (
                f"{denies} where {service} is served as tcp, because it has permissions or a JWT."
            )
            return intentions.NEEDS_HTTP.found(reason)
        case Reason.PORT_PERMISSIONS:
            reason = f"{denies} to the port {call.port_text}, because it has permissions or a JWT."
            return intentions.FIRST_PORT_ONLY.found(reason)
        case Reason.PORT_AUTHORIZER:
            reason = f"{service} has an authorizer, which cannot check the port {call.port_text}."
            return intentions.FIRST_PORT_ONLY.found(reason)
        case Reason.OTHER_SPELLING:
            return intentions.OTHER_SPELLING.found(
                f"{denies}, because it restricts another spelling of {call.source}."
            )
        case Reason.UNSUPPORTED_CONDITION:
            reason = f"{denies}, because proconsul cannot evaluate its {row.unsupported_condition}."
            return intentions.UNSUPPORTED.found(
                reason, values={"condition": row.unsupported_condition}
            )
        case Reason.MISSING_JWT_PROVIDER:
            reason = f"{denies}, because its jwt-provider is missing in {datacenter}."
            return intentions.NO_JWT_PROVIDER.found(
                reason, values={"provider": min(provider_names(row.jwt))}
            )
        case _:
            reason = f"{denies}."
    return intentions.DENIED.found(reason, remedy=remedy)


def allowing_remedy(
    facts: Facts, service: str, datacenter: str, deciding: ixn.Intention | None = None
) -> Remedy:
    """Returns the remedy that allows the call to `service` in `datacenter`, and as little else as it can."""
    source, destination = narrowest_rule(facts, service, datacenter, deciding)
    if peer := facts.call.source_peer:
        return remedies.allow(datacenter, facts.call.source, peer, destination)
    remedy = intentions.DENIED.remedy_for(source=source, destination=destination)
    return at_centre(remedy) if facts.home in known_branches(facts) else remedy


def narrowest_rule(
    facts: Facts, service: str, datacenter: str, deciding: ixn.Intention | None = None
) -> tuple[str, str]:
    """Returns the sides of the intention that allows the call to `service` in `datacenter`."""
    site = CallerSite.of(facts.call.datacenter, datacenter, known_branches(facts))
    call = DeniedCall(facts.call.source, site.datacenter, service, datacenter, site.is_confined)
    return call.narrowest_rule(_of_home(facts).nameable_sides or (), deciding)


def known_branches(facts: Facts) -> Sequence[str]:
    """Returns the names of the branches, which servers send along with intentions."""
    return _of_home(facts).branches or ()


def _of_home(facts: Facts) -> ixn.IndexedIntentionMatches:
    """Returns what this agent's servers say about the federation. A match of no name needs no permission."""
    request = matches_request(facts.home or facts.call.datacenter)
    return facts.get(methods.INTENTION_MATCH, request).response or ixn.IndexedIntentionMatches()


def _matches(facts: Facts, service: str, datacenter: str) -> Fact:
    request = matches_request(datacenter, service)
    with_peers = bool(facts.call.source_peer) or UNSET
    return facts.get(methods.INTENTION_MATCH, replace(request, with_peers=with_peers))


def _with_scope(facts: Facts, decision: Decision, caller: Caller, callee: CalledSide) -> Decision:
    """Gives a branch's intention the scope of its original, by which users know it."""
    copy = decision.intention
    if not (of_centre := _matches(facts, callee.service, facts.home).response):
        return decision
    policy = Policy.of_match(of_centre, default_allows=facts.default_allows)
    original = decide(caller, callee, policy).intention
    if not (copy and original and copy.sides == original.sides):
        return decision
    # A branch that lags behind may still decide by another intention between the same services.
    is_reduced = copy.description == WITHHELD or copy.unsupported_condition
    if copy.action != original.action and not is_reduced:
        return decision
    scoped = replace(
        copy,
        source_type=copy.source_type if copy.unsupported_condition else original.source_type,
        destination_datacenter=original.destination_datacenter,
        destination_group=original.destination_group,
    )
    return replace(decision, intention=scoped)


def _cannot_tell(facts: Facts, hop: Hop, branch: str, other: str) -> Hop:
    reason = f"{cannot_tell(branch, other)}."
    return hop.unknown(intentions.CENTRE_DECIDES.found(reason, datacenter=facts.call.datacenter))


def _by_default(
    facts: Facts, hop: Hop, service: str, remedy: Remedy, *, is_comparable: bool
) -> Hop:
    """The policy of the destination's agent decides. It cannot be asked, so two others have to agree."""
    check = mesh_requests.IntentionQueryCheck(
        ixn.DEFAULT_NAMESPACE, facts.call.source, ixn.DEFAULT_NAMESPACE, service, ixn.SOURCE_CONSUL
    )
    found = facts.get(
        methods.INTENTION_CHECK,
        mesh_requests.IntentionQueryRequest(datacenter=hop.datacenter, check=check),
    )
    if found.error:
        return found.unknown_hop(hop, f"service:read on {quoted_string(service)}")
    if found.response.allowed != facts.default_allows and is_comparable:
        return hop.unknown(intentions.DEFAULT_DIFFERS.found())
    if facts.default_allows:
        return hop.works("No intention matches, and the default policy allows the call.")
    return hop.fails(intentions.DENIED_BY_DEFAULT.found(remedy=remedy))


def _by_permissions(hop: Hop, name: str, decision: Decision, path: str) -> Hop:
    """Evaluates all requests, or those for one path."""
    rules = decision.rules
    hop = hop.with_details([_describe(rule) for rule in rules[:DETAILS_MAX]], len(rules))
    match decision.for_request(path, "").access:
        case CallAccess.ALLOWED:
            allows = (
                "allows this path" if path else "and the default policy together deny no request"
            )
            return hop.works(f"{name} {allows}.")
        case CallAccess.DENIED:
            denies = "denies this path" if path else "allows no request"
            return hop.fails(intentions.NO_REQUEST_ALLOWED.found(f"{name} {denies}."))
        case CallAccess.DEPENDS:
            reason = f"It depends on the request. {name} decides by the first rule that matches."
            return hop.depends(intentions.PERMISSIONS.found(reason))


def _describe(rule: IntentionPermission) -> str:
    line = f"{rule.action} {conditions(rule.http)}"
    if rule.action == REQUIRE_JWT:
        return f"{line}: {conditions(rule.jwt)}"
    return f"{line}, because its jwt-provider is missing" if rule.jwt else line


def matches_request(datacenter: str, *services: str) -> m.IntentionQueryRequest:
    """Asks for the stored intentions of some destinations, with their sites."""
    entries = [m.IntentionMatchEntry(ixn.DEFAULT_NAMESPACE, name) for name in services]
    return m.IntentionQueryRequest(
        datacenter=datacenter,
        match=m.IntentionQueryMatch(ixn.MATCH_DESTINATION, entries),
        with_datacenters=True,
        with_destinations=True,
    )
