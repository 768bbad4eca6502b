"""Evaluates whether the destination lets the source in, as the rules of `mesh/envoy/rbac.py` do."""

from collections.abc import Sequence
from copy import replace

from msgspec import UNSET

from proconsul.diagnostics.calls.conditions import conditions
from proconsul.diagnostics.calls.facts import Fact, Facts
from proconsul.diagnostics.calls.instances import InstanceRows
from proconsul.diagnostics.calls.protocols import served_protocols
from proconsul.diagnostics.calls.report import DETAILS_MAX, Hop, Verdict, mixed
from proconsul.diagnostics.intention_advice import matches_request
from proconsul.domain.branch_config.entries import WITHHELD
from proconsul.domain.diagnosis.causes import intentions
from proconsul.domain.federation.remedies import Remedy, at_centre
from proconsul.domain.mesh import requests as mesh_requests
from proconsul.domain.mesh.called_sites import cannot_tell, enforced_in
from proconsul.domain.mesh.caller_sites import CallerSite
from proconsul.domain.mesh.config_entries.intention_permissions import (
    IntentionHTTPPermission,
    IntentionPermission,
    provider_names,
)
from proconsul.domain.mesh.destination_names import scope_of, with_scope
from proconsul.domain.mesh.discovery_chain.graph import HTTP_PROTOCOLS
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.mesh.intentions.repair import DeniedCall
from proconsul.domain.mesh.rules import REQUIRE_JWT, by_cluster, grant_of
from proconsul.domain.mesh.source_names import with_datacenter
from proconsul.domain.mesh.spellings import UNRESOLVED_PATH, fits
from proconsul.domain.peering import remedies
from proconsul.domain.peering.report_names import imported_name
from proconsul.rpc import methods
from proconsul.util.gocase import go_lower
from proconsul.util.quoting import quoted_string

_EVERY_REQUEST = (None, IntentionHTTPPermission(), IntentionHTTPPermission(path_prefix="/"))


def intention_hop(
    facts: Facts, service: str, datacenter: str, proxies: InstanceRows, *, copy: str = ""
) -> Hop:
    """Evaluates a call to `proxies` in `datacenter`, by its intentions or those of the datacenter `copy`."""
    hop = Hop("intention", copy or datacenter)
    source = facts.call.source
    peer = facts.call.source_peer
    branches = known_branches(facts)
    for reader in (facts.home, copy):
        if reader in branches and reader != datacenter:
            return _cannot_tell(facts, hop, reader, datacenter)
    found = _matches(facts, service, hop.datacenter)
    if found.error:
        return found.unknown_hop(hop, f"intentions:read on the service {quoted_string(service)}")
    site = CallerSite.of(facts.call.datacenter, datacenter, found.response.branches or ())
    deciding = _deciding(facts, found, site, datacenter)
    if datacenter in branches and facts.home not in ("", datacenter):
        deciding = _with_scope(
            deciding, _matches(facts, service, facts.home), facts, site, datacenter
        )
    remedy = allowing_remedy(facts, service, datacenter, deciding)
    if deciding is None and site.is_confined:
        reason = f"{site.datacenter} is a branch, and no intention for {service} names it or all branches."
        return hop.fails(intentions.DENIED.found(reason, remedy=remedy))
    if deciding is None:
        # The servers answer for their own service of that name, which may have other intentions.
        matching = found.response.matches[0] or ()
        is_comparable = not (
            peer or any(row.source_datacenter or row.is_scoped for row in matching)
        )
        return _by_default(facts, hop, service, remedy, is_comparable=is_comparable)
    named = with_datacenter(deciding.source_datacenter or "", deciding.source_name)
    called = with_scope(scope_of(deciding), deciding.destination_name)
    name = f"The intention {imported_name(named, peer)} => {called}"
    if deciding.source_name not in (source, ixn.WILDCARD):
        reason = f"{name} denies the call, because it restricts another spelling of {source}."
        return hop.fails(intentions.OTHER_SPELLING.found(reason))
    if deciding.description == WITHHELD:
        reason = f"{name} denies the call, because its conditions are withheld from this branch."
        return hop.fails(intentions.WITHHELD.found(reason, datacenter=datacenter))
    if condition := deciding.unsupported_condition:
        reason = f"{name} denies the call, because proconsul cannot evaluate its {condition}."
        return hop.fails(intentions.UNSUPPORTED.found(reason, values={"condition": condition}))
    providers = {provider.name for provider in found.response.jwt_providers or ()}
    if (needed := provider_names(deciding.jwt)) and needed.isdisjoint(providers):
        reason = f"{name} denies the call, because its jwt-provider is missing in {hop.datacenter}."
        return hop.fails(intentions.NO_JWT_PROVIDER.found(reason, values={"provider": min(needed)}))
    if site.is_confined and proxies and not any(row.service.kind for row in proxies):
        return hop.fails(intentions.BRANCH_NEEDS_ENVOY.found())
    default_allows = site.allows_by_default(facts.default_allows)
    grant = grant_of(deciding, default_allows=default_allows, providers=providers)
    if grant is True:
        return hop.works(f"{name} allows the call.")
    if grant is False:
        return hop.fails(intentions.DENIED.found(f"{name} denies the call.", remedy=remedy))
    hop = _by_path(hop, name, grant, facts.call.path) or _by_permissions(hop, name, grant)
    return hop if hop.verdict is Verdict.FAILS else _if_http(facts, hop, service, proxies)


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


def _deciding(facts: Facts, found: Fact, site: CallerSite, datacenter: str) -> ixn.Intention | None:
    call = facts.call
    enforced = enforced_in(found.response.matches[0] or (), datacenter)
    matching = by_cluster(enforced).get(go_lower(call.source_peer), ())
    if call.source_peer:
        return ixn.BySource(matching).deciding(call.source)
    return site.deciding(matching, call.source)


def _with_scope(
    copy: ixn.Intention | None, of_centre: Fact, facts: Facts, site: CallerSite, branch: str
) -> ixn.Intention | None:
    """Returns a branch's intention with the scope of its original, by which users know it."""
    original = of_centre.response and _deciding(facts, of_centre, site, branch)
    if not (copy and original and copy.sides == original.sides):
        return copy
    # A branch that lags behind may still decide by another intention between the same services.
    if not (
        copy.action == original.action or copy.description == WITHHELD or copy.unsupported_condition
    ):
        return copy
    return replace(
        copy,
        source_type=copy.source_type if copy.unsupported_condition else original.source_type,
        destination_datacenter=original.destination_datacenter,
        destination_group=original.destination_group,
    )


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


def _by_path(hop: Hop, name: str, grant: Sequence[IntentionPermission], path: str) -> Hop | None:
    """Evaluates a list of allowed paths, as `services publish` writes it. Returns None for other rules."""
    for rule in grant if path and not fits(UNRESOLVED_PATH, path) else ():
        if rule.action == ixn.DENY and rule.http in _EVERY_REQUEST:
            return hop.fails(intentions.NO_REQUEST_ALLOWED.found(f"{name} denies this path."))
        http = rule.http
        if rule.action != ixn.ALLOW or not http or http.path_regex or http.header or http.methods:
            break
        if path == http.path_exact or (http.path_prefix and path.startswith(http.path_prefix)):
            return hop.works(f"{name} allows this path.")
    return None


def _by_permissions(hop: Hop, name: str, grant: Sequence[IntentionPermission]) -> Hop:
    effective = []
    for permission in (*grant, IntentionPermission(action=ixn.DENY)):
        effective.append(permission)
        if permission.http in _EVERY_REQUEST and permission.action != REQUIRE_JWT:
            break
    lines = [_describe(rule) for rule in effective[:DETAILS_MAX]]
    hop = hop.with_details(lines, len(effective))
    match mixed(Verdict.WORKS if rule.action == ixn.ALLOW else Verdict.FAILS for rule in effective):
        case Verdict.WORKS:
            return hop.works(f"{name} and the default policy together deny no request.")
        case Verdict.FAILS:
            return hop.fails(intentions.NO_REQUEST_ALLOWED.found(f"{name} allows no request."))
        case _:
            reason = f"{name} evaluates a request by the first rule that matches."
            return hop.depends(intentions.PERMISSIONS.found(reason))


def _describe(rule: IntentionPermission) -> str:
    line = f"{rule.action} {conditions(rule.http)}"
    if rule.action == REQUIRE_JWT:
        return f"{line}: {conditions(rule.jwt)}"
    return f"{line}, because its jwt-provider is missing" if rule.jwt else line


def _if_http(facts: Facts, hop: Hop, service: str, proxies: InstanceRows) -> Hop:
    """Permissions deny all connections to a proxy that does not see requests."""
    found = served_protocols(facts, service, hop.datacenter, proxies)
    if found.error:
        return found.unknown_hop(hop, f"service:read on {quoted_string(service)}")
    protocols = found.response
    if protocols.issubset(HTTP_PROTOCOLS):
        return hop
    conclude = hop.fails if protocols.isdisjoint(HTTP_PROTOCOLS) else hop.depends
    reason = f"The intention has permissions or a JWT, which deny all calls where {service} is served as tcp."
    return conclude(intentions.NEEDS_HTTP.found(reason))
