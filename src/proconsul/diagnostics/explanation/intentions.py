"""Evaluates whether the destination lets the source in, as the rules of `mesh/envoy/rbac.py` do."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import UNSET

from proconsul.diagnostics.explanation.conditions import conditions
from proconsul.diagnostics.explanation.facts import Fact, Facts
from proconsul.diagnostics.explanation.instances import InstanceRows
from proconsul.diagnostics.explanation.protocols import served_protocols
from proconsul.diagnostics.explanation.report import DETAILS_MAX, Hop, Verdict, mixed
from proconsul.domain.branch_config.entries import WITHHELD
from proconsul.domain.diagnosis.causes import intentions
from proconsul.domain.error_decoder import is_error
from proconsul.domain.errors import AccessDeniedError
from proconsul.domain.federation.remedies import Remedy, at_centre
from proconsul.domain.mesh import requests as mesh_requests
from proconsul.domain.mesh.caller_sites import CallerSite
from proconsul.domain.mesh.config_entries.intention_permissions import (
    IntentionHTTPPermission,
    IntentionPermission,
    provider_names,
)
from proconsul.domain.mesh.discovery_chain.graph import HTTP_PROTOCOLS
from proconsul.domain.mesh.intentions import types as ixn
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
    found = _matches(facts, service, hop.datacenter)
    if facts.home not in ("", hop.datacenter) and is_error(found.error, AccessDeniedError):
        own = _matches(facts, service, facts.home).response
        if own and facts.home in (own.branches or ()):  # A branch can read only its own copy.
            return intention_hop(facts, service, datacenter, proxies, copy=facts.home)
    if found.error:
        return found.unknown_hop(hop, f"intentions:read on the service {quoted_string(service)}")
    matching = by_cluster(found.response.matches[0] or ()).get(go_lower(peer), ())
    site = CallerSite.of(facts.call.datacenter, datacenter, found.response.branches or ())
    deciding = ixn.BySource(matching).deciding(source) if peer else site.deciding(matching, source)
    needs_datacenter = site.is_confined or (deciding and deciding.source_datacenter)
    caller = with_datacenter(site.datacenter if needs_datacenter else "", source)
    remedy = intentions.DENIED.remedy_for(source=caller, service=service)
    if facts.home in (found.response.branches or ()):
        remedy = at_centre(remedy)
    if peer:
        remedy = remedies.allow(datacenter, source, peer, service)
    if deciding is None and site.is_confined:
        reason = f"{site.datacenter} is a branch, and no intention for {service} names it or all branches."
        return hop.fails(intentions.DENIED.found(reason, remedy=remedy))
    if deciding is None:
        # The servers answer for their own service of that name, which may have other intentions.
        is_comparable = not (peer or any(row.source_datacenter for row in matching))
        return _by_default(facts, hop, service, remedy, is_comparable=is_comparable)
    named = with_datacenter(deciding.source_datacenter or "", deciding.source_name)
    name = f"The intention {imported_name(named, peer)} => {deciding.destination_name}"
    if deciding.source_name not in (source, ixn.WILDCARD):
        reason = f"{name} denies the call, because it restricts another spelling of {source}."
        return hop.fails(intentions.OTHER_SPELLING.found(reason))
    if deciding.description == WITHHELD:
        if hop.datacenter != datacenter:
            return hop.unknown(intentions.CENTRE_DECIDES.found(datacenter=facts.call.datacenter))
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


def known_branches(facts: Facts) -> Sequence[str]:
    """Returns the names of the branches, which servers send along with intentions."""
    found = _matches(facts, facts.call.destination, facts.call.datacenter).response
    return (found and found.branches) or ()


def _matches(facts: Facts, service: str, datacenter: str) -> Fact:
    entry = mesh_requests.IntentionMatchEntry(ixn.DEFAULT_NAMESPACE, service)
    match = mesh_requests.IntentionQueryMatch(ixn.MATCH_DESTINATION, [entry])
    return facts.get(
        methods.INTENTION_MATCH,
        mesh_requests.IntentionQueryRequest(
            datacenter=datacenter,
            match=match,
            with_peers=bool(facts.call.source_peer) or UNSET,
            with_datacenters=True,
        ),
    )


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
