"""Extends the JWT, the authorizer and the rate limit of a rule to other spellings of its requests.

Rules match as written, so `/ADMIN` goes to a wider rule than `/admin`. That rule counts the request
towards the limit of `/admin`. It cannot also demand the token, so the request gets 404 if one is needed.
The same holds for an authorizer that the wider rule skips.

A rule that says nothing about authorizers asks those that exist. That protects nothing if none exists, so
the rule takes over the demand for the requests that a demanding rule names, in any spelling:

    /admin      /            /ADMIN with an authorizer    without one
    demands     skips        404                          404
    demands     (nothing)    the authorizer decides       403

Matching the protected route instead would let `/secret/../login` pass with the JWT of `/secret`.

See docs/design/calls.md.
"""

from collections.abc import Container, Iterator, Sequence
from copy import replace
from typing import NamedTuple, Self

from msgspec import UNSET

from proconsul.domain.mesh import spellings
from proconsul.domain.mesh.config_entries.http_route import HTTPMatch, HTTPPathMatch, HTTPValueMatch
from proconsul.domain.mesh.edge.paths import path_start
from proconsul.domain.mesh.edge.precedence import Candidate, RouteTable, SharedLimit
from proconsul.domain.mesh.edge.protection import token_of
from proconsul.domain.mesh.edge.published import services_of

_UNUSUAL = HTTPValueMatch("regex", ":path", spellings.UNUSUAL_PATH)


class _Rule(NamedTuple):
    """A candidate, with the values by which it is compared with each other one."""

    position: int
    candidate: Candidate
    start: str
    """The folded beginning of all its paths."""
    services: set[str]
    token: str
    limit: str
    """The name of its route, if that has a rate limit."""

    @classmethod
    def of(cls, position: int, candidate: Candidate, limited: Container[str]) -> Self:
        name = candidate.route.entry.name
        return cls(
            position=position,
            candidate=candidate,
            start=spellings.fold_path(path_start(candidate.match.path)),
            services=services_of(candidate),
            token=token_of(candidate),
            limit=name if name in limited else "",
        )

    def overlaps(self, other: _Rule) -> bool:
        """Returns True if one path begins with the other. No rule takes a request that leaves it by `..`."""
        return other.start.startswith(self.start) or self.start.startswith(other.start)


def with_lookalikes(table: RouteTable, limited: Container[str] = ()) -> RouteTable:
    """Returns the table with shared limits, and with candidates that refuse requests.

    `limited` has the names of the routes with a rate limit.
    """
    return {domain: list(_protect(rows, limited)) for domain, rows in table.items()}


def _protect(candidates: Sequence[Candidate], limited: Container[str]) -> Iterator[Candidate]:
    rules = [_Rule.of(position, row, limited) for position, row in enumerate(candidates)]
    restricted = [rule for rule in rules if rule.token or rule.limit]
    guarded = [
        rule for rule in rules if rule.token or rule.limit or not rule.candidate.skips_authorizer
    ]
    demanding = [rule for rule in rules if rule.candidate.authorization]
    refused: set[int] = set()
    for rule in rules:
        limits: list[SharedLimit] = []
        ambiguous: dict[HTTPValueMatch, _Rule] = {}
        skips = rule.candidate.skips_authorizer
        for other in _bypassed_by(rule, guarded if skips else restricted):
            is_earlier = other.position < rule.position
            match = other.candidate.match
            needs_refusal = other.token not in ("", rule.token) or (
                skips and not other.candidate.skips_authorizer
            )
            if other.limit not in ("", rule.limit):
                # Envoy selects a bucket by headers, which include neither the bare path nor a parameter.
                if is_earlier and not _expressions(match) and match.path.match != "regex":
                    limits += (SharedLimit(other.limit, each) for each in _all_spellings(match))
                else:
                    needs_refusal = True
            if not needs_refusal or rule.services.isdisjoint(other.services):
                continue
            if not is_earlier:
                ambiguous = dict.fromkeys(_ambiguities(rule, other), other) | ambiguous
            elif other.position not in refused:
                refused.add(other.position)
                yield from (_refusal(other, each) for each in _all_spellings(match))
        for condition, other in ambiguous.items():
            yield _refusal(other, _with_header(rule.candidate.match, condition))
        demanded = tuple(_demanded_of(rule, demanding))
        if limits or demanded:
            yield replace(rule.candidate, shared_limits=tuple(limits), demanded=demanded)
        else:
            yield rule.candidate


def _demanded_of(rule: _Rule, demanding: Sequence[_Rule]) -> Iterator[HTTPMatch]:
    """Yields matches for the requests that must not pass the rule while no authorizer exists.

    Precedence does not matter, because only a rule that skips the authorizer makes an exception.
    """
    for other in demanding if rule.candidate.authorization is None else ():
        if rule.overlaps(other) and not rule.services.isdisjoint(other.services):
            match = other.candidate.match
            # Envoy's RBAC cannot compare a parameter with an expression, so any value counts.
            yield from (replace(each, query=None) for each in _all_spellings(match))
            if match.path.match == "regex" and not (match.headers or match.method or match.query):
                yield match


def _bypassed_by(rule: _Rule, restricted: Sequence[_Rule]) -> Iterator[_Rule]:
    """Yields the rules whose requests this one may take in a spelling that it does not name."""
    for other in restricted:
        if not rule.overlaps(other):
            continue
        if other.position < rule.position:
            if not _names_spelling(rule, other):
                yield other
        elif other is not rule and any(_ambiguities(rule, other)):
            yield other


def _ambiguities(rule: _Rule, later: _Rule) -> Iterator[HTTPValueMatch]:
    """Yields conditions for the rule's requests that an application may take for those of a later rule."""
    match = rule.candidate.match
    # An expression outranks a prefix, but `/[^/]*` is not meant for `/admin%2Fusers`.
    if match.path.match == "regex" and later.start != "/":
        yield _UNUSUAL
    if names := [row.name for row in match.query or () if row.match != "present"]:
        yield _target(spellings.repeated_parameters(names))
    for header in match.headers or ():
        if header.invert:
            yield from _excluded_spellings(replace(header, invert=UNSET))


def _excluded_spellings(header: HTTPValueMatch) -> Iterator[HTTPValueMatch]:
    """Yields conditions for the other spellings of the requests that an inverted condition excludes."""
    if header.name == ":path" and header.match in ("exact", "prefix"):
        path = header.value.partition("?")[0]
        yield _target(spellings.path_spellings(path, is_prefix=header.match == "prefix"))
    elif header.name == ":path":
        yield _UNUSUAL
    elif header.name == ":method" and header.match == "exact":
        yield HTTPValueMatch("regex", ":method", spellings.method_spellings([header.value]))
    elif (host := _any_host_spelling(header)) != header:
        yield host
    for twin in spellings.header_twins(header.name):
        yield replace(header, name=twin)


def _names_spelling(rule: _Rule, restricted: _Rule) -> bool:
    """Returns True if the rule's author has opened a spelling on purpose, such as `/Admin` or HEAD."""
    own = rule.candidate.match
    other = restricted.candidate.match
    if own.path == other.path:
        return (own.method, other.method) == ("HEAD", "GET")
    if "regex" in (own.path.match, other.path.match):
        return False
    if other.path.match == "exact":
        return own.path.match == "exact" or not restricted.start.startswith(rule.start)
    is_within = rule.start.startswith(restricted.start)
    return is_within and not path_start(own.path).startswith(path_start(other.path))


def _all_spellings(match: HTTPMatch) -> Iterator[HTTPMatch]:
    """Yields matches for all that an application may take for these requests."""
    headers = list(map(_any_host_spelling, match.headers or ()))
    if match.method:
        pattern = spellings.method_spellings([match.method])
        headers.append(HTTPValueMatch("regex", ":method", pattern))
    for row in match.query or ():
        value = row.value if row.match not in ("regex", "present") else None
        headers.append(_target(spellings.parameter_spellings(row.name, value)))
    expressions = _expressions(match)
    for conditions in _with_twins(headers):
        yield from _any_path_spelling(HTTPMatch(conditions, path=match.path, query=expressions))
        if expressions:
            unusual = _target(spellings.unusual_parameters(row.name for row in expressions))
            yield from _any_path_spelling(HTTPMatch([*conditions, unusual], path=match.path))


def _expressions(match: HTTPMatch) -> list[HTTPValueMatch]:
    return [row for row in match.query or () if row.match == "regex"]


def _with_twins(headers: list[HTTPValueMatch]) -> Iterator[list[HTTPValueMatch]]:
    """Yields alternative conditions. One twin suffices, because all combinations would be too many.

    An inverted condition makes an exception from the restriction, so it covers only its own spelling.
    """
    yield headers
    unambiguous = [row for row in headers if row.invert or not spellings.header_twins(row.name)]
    for header in headers:
        for twin in () if header.invert else spellings.header_twins(header.name):
            yield [*unambiguous, replace(header, name=twin)]


def _any_path_spelling(match: HTTPMatch) -> Iterator[HTTPMatch]:
    path = match.path
    wider = replace(match, path=HTTPPathMatch("prefix", ""))
    if path.match == "regex":
        if match.headers:
            yield match
        wider = _with_header(wider, _UNUSUAL)
    is_prefix = path.match != "exact"
    start = path_start(path) if is_prefix else path.value
    pattern = spellings.path_spellings(start, is_prefix=is_prefix)
    yield _with_header(wider, _target(pattern))


def _target(pattern: str) -> HTTPValueMatch:
    return HTTPValueMatch("regex", ":path", pattern)


def _any_host_spelling(header: HTTPValueMatch) -> HTTPValueMatch:
    is_literal = header.match not in ("regex", "present")
    if header.name not in spellings.HOST_HEADERS or header.invert or not is_literal:
        return header
    pattern = spellings.host_spellings(header.match, header.value)
    return HTTPValueMatch("regex", header.name, pattern)


def _with_header(match: HTTPMatch, header: HTTPValueMatch) -> HTTPMatch:
    return replace(match, headers=[*(match.headers or ()), header])


def _refusal(restricted: _Rule, match: HTTPMatch) -> Candidate:
    return replace(restricted.candidate, match=match, is_lookalike=True)
