"""Closes the ways around a rule that demands a JWT (ADR 71).

A client could spell the path so that a wider rule takes the request. The owner of another backend could
lead that service's requests to the protected one, whose intentions allow the gateway.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple, TypeAlias

from msgspec import structs

from proconsul.domain.mesh.config_entries.http_route import HTTPMatch, HTTPPathMatch
from proconsul.domain.mesh.discovery_chain.compile import compile_chain
from proconsul.domain.mesh.discovery_chain.types import (
    ChainEntries,
    CompiledDiscoveryChain,
    CompileRequest,
    DiscoveryTarget,
)
from proconsul.domain.mesh.edge.binding import ListenerBinding, RouteEntry
from proconsul.domain.mesh.edge.precedence import Candidate, RouteTable, candidates_of
from proconsul.domain.mesh.edge.tokens import required_token
from proconsul.util.gocase import go_lower


class TokenDemand(NamedTuple):
    """What one rule demands for a service."""

    token: str
    """A description that is equal for equal requirements."""
    fronts: frozenset[str]
    """If the service has the weight 0: the rule's other backends, behind which it stands."""


ProtectedServices: TypeAlias = Mapping[str, set[TokenDemand]]
"""By a backend's name in lower case."""
UNVERIFIED_BACKEND = "ExternalSNI could bypass a JWT, so use a terminating gateway"
_PATH_CHARS_MAX = 2048
"""Envoy might reject the expression for a longer path, and with it all routes."""


def protected_services(listeners: Iterable[ListenerBinding]) -> ProtectedServices:
    """Returns the services that rules with a JWT name, with any weight."""
    protected: dict[str, set[TokenDemand]] = {}
    for bound in listeners:
        for attachment in bound.attachments:
            for candidate in candidates_of(bound.listener, attachment.route):
                for service, demand in _demands(candidate):
                    protected.setdefault(service, set()).add(demand)
    return protected


def _demands(candidate: Candidate) -> Iterator[tuple[str, TokenDemand]]:
    if token := _token_of(candidate):
        called = frozenset(
            go_lower(row.name) for row in candidate.rule.services or () if row.weight
        )
        for service in _services_of(candidate):
            yield service, TokenDemand(token, frozenset() if service in called else called)


def reached_services(
    targets: Iterable[DiscoveryTarget], protected: ProtectedServices
) -> ProtectedServices:
    """Returns those that may be behind the targets. Nobody verifies the identity of an external one."""
    reached = {}
    for target in targets:
        if target.external:
            return protected
        if (name := go_lower(target.service)) in protected:
            reached[name] = protected[name]
    return reached


def forbidden_nodes(
    candidate: Candidate, chain: CompiledDiscoveryChain, protected: ProtectedServices
) -> dict[str, str]:
    """Returns the keys of the resolvers that a rule must not use, each with the reason.

    A rule may reach a protected service if it names that service, or demands the same token.
    So may the backend behind which the service stands, since that gets the protected requests anyway.
    """
    named = _services_of(candidate)
    token = _token_of(candidate)
    backend = go_lower(chain.service_name)
    forbidden = {}
    for key, node in (chain.nodes or {}).items():
        if resolver := node.resolver:
            failover = resolver.failover.targets if resolver.failover else None
            targets = [(chain.targets or {})[each] for each in (resolver.target, *(failover or ()))]
            for name, needed in reached_services(targets, protected).items():
                is_met = all(row.token == token or backend in row.fronts for row in needed)
                if name not in named and not is_met:
                    forbidden[key] = (
                        f"it can lead to {name} without the JWT for that service, so demand the same "
                        f"token, or allow it by adding {name} to the rule with Weight 0"
                    )
    return forbidden


def blocked_routes(
    listeners: Sequence[ListenerBinding], entries: ChainEntries, datacenter: str
) -> Iterator[tuple[RouteEntry, str]]:
    """Yields the routes that fail for the sake of another's JWT, each with the predicate of a sentence."""
    protected = protected_services(listeners)
    for bound in listeners if protected else ():
        for route in (attachment.route for attachment in bound.attachments):
            for backend in route.valid_backends:
                chain = chain_of(backend, entries, datacenter)
                if bound.listener.protocol == "tcp" and is_unverified(chain):
                    yield route.entry, f"has its port closed: {UNVERIFIED_BACKEND}"
                for candidate in candidates_of(bound.listener, route):
                    if predicate := describe_block(candidate, chain, protected):
                        yield route.entry, predicate


def chain_of(backend: str, entries: ChainEntries, datacenter: str) -> CompiledDiscoveryChain:
    """Compiles the chain of a valid backend for a diagnosis."""
    return compile_chain(CompileRequest(backend, datacenter, "consul", datacenter), entries)


def is_unverified(chain: CompiledDiscoveryChain) -> bool:
    """Returns True if the chain has a target that could be any service."""
    return any(target.external for target in (chain.targets or {}).values())


def describe_block(
    candidate: Candidate, chain: CompiledDiscoveryChain, protected: ProtectedServices
) -> str | None:
    """Returns the predicate of a sentence about the route, if the rule calls a forbidden node."""
    backend = chain.service_name
    if any(row.name == backend and row.weight for row in candidate.rule.services or ()):
        for reason in forbidden_nodes(candidate, chain, protected).values():
            return f"responds with 500 to some or all requests for {backend}: {reason}"
    return None


def with_lookalikes(table: RouteTable) -> RouteTable:
    """Returns the table with candidates that refuse `/ADMIN` and `/admin;x` if `/admin` needs a token.

    Many applications take these for the same path, ignore a trailing slash, and handle HEAD as GET.
    Such a candidate precedes the first wider rule that leads to the same service without that token.
    """
    return {domain: list(_insert_lookalikes(rows)) for domain, rows in table.items()}


def _insert_lookalikes(candidates: Iterable[Candidate]) -> Iterator[Candidate]:
    waiting: dict[str, dict[str, list[Candidate]]] = {}  # by service and token
    for candidate in candidates:
        token = _token_of(candidate)
        for service in sorted(_services_of(candidate)):
            by_token = waiting.setdefault(service, {})
            for needed, rows in by_token.items():
                if needed != token:
                    for row in rows:
                        if _is_wider(candidate.match, row.match.path):
                            yield from _lookalikes(row)
                    rows[:] = (
                        row for row in rows if not _is_wider(candidate.match, row.match.path)
                    )
            if token:
                by_token.setdefault(token, []).append(candidate)
        yield candidate


def _is_wider(match: HTTPMatch, protected: HTTPPathMatch) -> bool:
    """Returns True if the match may take an alias of a protected request without naming that alias."""
    path = match.path
    if path == protected:
        return not match.method
    if path.match != "prefix":
        return path.match == "regex"
    return (
        protected.match == "regex"
        or protected.value == path.value
        or protected.value.lower().startswith(f"{path.value.lower()}/")
    )


def _lookalikes(protected: Candidate) -> Iterator[Candidate]:
    own = protected.match
    path = _with_all_spellings(own.path)
    for method in ("GET", "HEAD") if own.method == "GET" else (own.method,):
        match = structs.replace(own, path=path, method=method)
        if match != own:
            yield replace(protected, match=match, is_lookalike=True)


def _with_all_spellings(path: HTTPPathMatch) -> HTTPPathMatch:
    """An expression stays as it is, because its anchors and classes may exclude any addition."""
    if path.match == "regex" or len(path.value) > _PATH_CHARS_MAX:
        return path
    segments = ("".join(map(_spellings, part)) for part in path.value.rstrip("/").split("/")[1:])
    expression = "(?i)" + "".join(f"/{segment}(;[^/]*)?" for segment in segments)
    expression += "(/.*)?" if path.match == "prefix" else "(/(;[^/]*)?)?"
    return HTTPPathMatch("regex", expression)


def _spellings(character: str) -> str:
    """Envoy decodes only the characters that never need an escape."""
    if character.isalnum() or character in "-_":
        return character
    return f"({re.escape(character)}|%{ord(character):02x})"


def _token_of(candidate: Candidate) -> str:
    required = required_token(candidate.listener, candidate.rule)
    return repr(required) if required else ""


def _services_of(candidate: Candidate) -> set[str]:
    return {go_lower(service.name) for service in candidate.rule.services or ()}
