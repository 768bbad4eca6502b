"""Extends the JWT and the rate limit of a rule to other spellings of its requests (ADR 78).

Rules match as written, so `/ADMIN` goes to a wider rule than `/admin`. That rule counts the request
towards the limit of `/admin`. It cannot also demand the token, so the request gets 404 if one is needed.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from dataclasses import replace
from typing import NamedTuple, Self

from msgspec import structs

from proconsul.domain.mesh import spellings
from proconsul.domain.mesh.config_entries.http_route import HTTPMatch, HTTPPathMatch, HTTPValueMatch
from proconsul.domain.mesh.edge.paths import literal_start
from proconsul.domain.mesh.edge.precedence import Candidate, RouteTable, SharedLimit
from proconsul.domain.mesh.edge.protection import services_of, token_of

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
            start=spellings.fold_path(_start(candidate.match.path)),
            services=services_of(candidate),
            token=token_of(candidate),
            limit=name if name in limited else "",
        )


def with_lookalikes(table: RouteTable, limited: Container[str] = ()) -> RouteTable:
    """Returns the table with shared limits, and with candidates that refuse requests.

    `limited` has the names of the routes with a rate limit.
    """
    return {domain: list(_protect(rows, limited)) for domain, rows in table.items()}


def _protect(candidates: Sequence[Candidate], limited: Container[str]) -> Iterator[Candidate]:
    rules = [_Rule.of(position, row, limited) for position, row in enumerate(candidates)]
    restricted = [rule for rule in rules if rule.token or rule.limit]
    refused: set[int] = set()
    for rule in rules:
        limits: list[SharedLimit] = []
        for other in _bypassed_by(rule, restricted):
            is_earlier = other.position < rule.position
            match = other.candidate.match
            needs_refusal = other.token not in ("", rule.token)
            if other.limit not in ("", rule.limit):
                # Envoy selects a bucket by headers, which include neither the bare path nor a parameter.
                if is_earlier and not match.query and match.path.match != "regex":
                    limits += (SharedLimit(other.limit, each) for each in _all_spellings(match))
                else:
                    needs_refusal = True
            if not needs_refusal or rule.services.isdisjoint(other.services):
                continue
            if not is_earlier:
                # An expression outranks a prefix, but `/[^/]*` is not meant for `/admin%2Fusers`.
                yield _refusal(other, _with_header(rule.candidate.match, _UNUSUAL))
                break
            if other.position not in refused:
                refused.add(other.position)
                yield from (_refusal(other, each) for each in _all_spellings(match))
        yield replace(rule.candidate, shared_limits=tuple(limits)) if limits else rule.candidate


def _bypassed_by(rule: _Rule, restricted: Sequence[_Rule]) -> Iterator[_Rule]:
    """Yields the rules whose requests this one may take in a spelling that it does not name.

    Unrelated paths do not matter, because no rule takes a request that leaves its path by `..`.
    """
    start = rule.start
    match = rule.candidate.match
    for other in restricted:
        if not (other.start.startswith(start) or start.startswith(other.start)):
            continue
        if other.position < rule.position:
            if not _names_spelling(rule, other):
                yield other
        elif match.path.match == "regex" and other is not rule and other.start != "/":
            yield other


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
    return is_within and not _start(own.path).startswith(_start(other.path))


def _start(path: HTTPPathMatch) -> str:
    return literal_start(path.value) if path.match == "regex" else f"{path.value}/"


def _all_spellings(match: HTTPMatch) -> Iterator[HTTPMatch]:
    """Yields matches for all that an application may take for these requests."""
    path = match.path
    headers = list(map(_any_host_spelling, match.headers or ()))
    if match.method:
        pattern = spellings.method_spellings([match.method])
        headers.append(HTTPValueMatch("regex", ":method", pattern))
    wider = HTTPMatch(headers=headers, path=HTTPPathMatch("prefix", ""), query=match.query)
    if path.match == "regex":
        if headers:
            yield structs.replace(wider, path=path)
        wider = _with_header(wider, _UNUSUAL)
    is_prefix = path.match != "exact"
    start = _start(path) if is_prefix else path.value
    pattern = spellings.path_spellings(start, is_prefix=is_prefix)
    yield _with_header(wider, HTTPValueMatch("regex", ":path", pattern))


def _any_host_spelling(header: HTTPValueMatch) -> HTTPValueMatch:
    if header.name not in spellings.HOST_HEADERS or header.match in ("regex", "present"):
        return header
    pattern = spellings.host_spellings(header.match, header.value)
    return HTTPValueMatch("regex", header.name, pattern)


def _with_header(match: HTTPMatch, header: HTTPValueMatch) -> HTTPMatch:
    return structs.replace(match, headers=[*(match.headers or ()), header])


def _refusal(restricted: _Rule, match: HTTPMatch) -> Candidate:
    return replace(restricted.candidate, match=match, is_lookalike=True)
