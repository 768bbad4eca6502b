"""Compares what our API gateway and that of Consul 1.16 do with the routes of one listener.

The functions err on the side of reporting, because they cannot know which requests arrive. Consul's
rules are those of `agent/consul/discoverychain/gateway.go`.
"""

from collections.abc import Iterator
from itertools import combinations

from proconsul.domain.mesh.config_entries.api_gateway import APIGatewayListener
from proconsul.domain.mesh.config_entries.http_route import (
    HTTPMatch,
    HTTPPathMatch,
    HTTPRouteConfigEntry,
    HTTPRouteRule,
    HTTPValueMatch,
)
from proconsul.domain.mesh.edge.binding import ListenerBinding, shared_hostnames
from proconsul.domain.mesh.edge.hostnames import ANY_HOST
from proconsul.domain.mesh.edge.precedence import Candidate, route_table

_EVERY_REQUEST = HTTPMatch(path=HTTPPathMatch("prefix", "/"))


def has_prefix(rule: HTTPRouteRule) -> bool:
    """Consul's `/a` also takes `/ab`, and its `/a/` does not take `/a`."""
    return any(match.path.match == "prefix" and match.path.value != "/" for match in _matches(rule))


def may_have_no_weight(rule: HTTPRouteRule) -> bool:
    """Consul 1.16 stores 0 as 1, and 2.0 an omitted weight as 0. Neither shows what the source has."""
    weights = [service.weight for service in rule.services or ()]
    return len(weights) > 1 and min(weights) <= 1


def rewrites_differently(rule: HTTPRouteRule) -> bool:
    """Consul replaces characters rather than segments, and ignores the rewrites of weighted services."""
    services = rule.services or ()
    of_services = [each.filters.url_rewrite for each in services if each.filters.url_rewrite]
    if of_services and len(services) > 1:
        return True
    rewrite = of_services[0] if of_services else rule.filters.url_rewrite
    if not rewrite or not rewrite.path:
        return False
    return any(
        match.path.match == "prefix"
        and match.path.value.endswith("/") != rewrite.path.endswith("/")
        for match in _matches(rule)
    )


def repeats_a_name(rule: HTTPRouteRule) -> bool:
    """Consul applies all conditions for a header or a parameter, and the specification only the first."""
    for match in _matches(rule):
        headers = [header.name.lower() for header in match.headers or () if not header.invert]
        parameters = [parameter.name for parameter in match.query or ()]
        if any(len(set(names)) < len(names) for names in (headers, parameters)):
            return True
    return False


def inverts_a_value(rule: HTTPRouteRule) -> bool:
    """Envoy's own inversion needs the header, although Consul's description does not say so."""
    headers = (header for match in _matches(rule) for header in match.headers or ())
    return any(header.invert and header.match != "present" for header in headers)


def has_other_hostnames(listener: APIGatewayListener, route: HTTPRouteConfigEntry) -> bool:
    """Consul's `*.a.test` takes any name that ends with `a.test`, and it compares with case."""
    if listener.route_protocol != "http" or not route.hostnames:
        return False
    accepted = listener.hostname or ANY_HOST
    if accepted.startswith("*"):
        theirs = [name for name in route.hostnames if name.endswith(accepted[2:])]
    else:
        theirs = [name for name in route.hostnames if name == accepted]
    return set(map(str.lower, theirs)) != set(shared_hostnames(listener, route))


def fallback_routes(bound: ListenerBinding) -> Iterator[str]:
    """Yields the routes of wide hostnames that get what a narrower one leaves. Consul responds with 404."""
    hostnames = {each.route.entry.name: each.hostnames for each in bound.attachments}
    for domain, candidates in route_table([bound]).items():
        for candidate in candidates:
            if domain not in hostnames[candidate.route.entry.name]:
                yield candidate.route.entry.name
            if _as_written(candidate) == _EVERY_REQUEST:
                break


def reordered_routes(bound: ListenerBinding) -> Iterator[str]:
    """Yields the routes of each two matches that may share a request, and that Consul may swap."""
    hostnames = {each.route.entry.name: each.hostnames for each in bound.attachments}
    for domain, candidates in route_table([bound]).items():
        own = [each for each in candidates if domain in hostnames[each.route.entry.name]]
        for first, second in combinations(own, 2):
            if _may_overlap(first.match, second.match) and not _consul_prefers(first, second):
                yield first.route.entry.name
                yield second.route.entry.name


def _consul_prefers(first: Candidate, second: Candidate) -> bool:
    """Among equal matches of two routes, Consul's choice depends on the history of its writes."""
    if _consul_rank(first) != _consul_rank(second):
        return _consul_rank(first) > _consul_rank(second)
    return first.route is second.route and first.rule_index <= second.rule_index


def _consul_rank(candidate: Candidate) -> tuple[int, int, int]:
    match = _as_written(candidate)
    return len(match.path.value), len(match.headers or ()), len(match.query or ())


def _as_written(candidate: Candidate) -> HTTPMatch:
    return _matches(candidate.rule)[candidate.match_index]


def _matches(rule: HTTPRouteRule) -> list[HTTPMatch]:
    return rule.matches or [_EVERY_REQUEST]


def _may_overlap(first: HTTPMatch, second: HTTPMatch) -> bool:
    return (
        (_may_cover(first.path, second.path) or _may_cover(second.path, first.path))
        and len({first.method, second.method} - {""}) < 2
        and not _contradict(first.headers, second.headers)
        and not _contradict(first.query, second.query)
    )


def _may_cover(wider: HTTPPathMatch, narrower: HTTPPathMatch) -> bool:
    if wider.match == "prefix":
        return f"{narrower.value}/".startswith(f"{wider.value}/")
    return wider.match == "regex" or wider.value == narrower.value


def _contradict(first: list[HTTPValueMatch] | None, second: list[HTTPValueMatch] | None) -> bool:
    ours, theirs = (
        {each.name: each.value for each in rows or () if each.match == "exact" and not each.invert}
        for rows in (first, second)
    )
    return any(ours.get(name, value) != value for name, value in theirs.items())
