"""Closes the ways around a rule that demands a JWT, or an authorizer (docs/design/calls.md).

The owner of another backend could lead that service's requests to the protected one, whose intentions
allow the gateway. `lookalikes` covers the other spellings of a path, and `published` the further limits
of a route of `services publish`.

A backend with `ExternalSNI` could be any service, so it counts as leading to all of them. The port of a
`tcp-route` to such a backend stays closed while any rule is protected.

Only rules decide which services are protected. If discovery chains did, the owner of one backend could close
the routes of another.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from proconsul.domain.mesh.discovery_chain.compile import compile_chain
from proconsul.domain.mesh.discovery_chain.types import (
    ChainEntries,
    CompiledDiscoveryChain,
    CompileRequest,
    DiscoveryTarget,
)
from proconsul.domain.mesh.edge.binding import ListenerBinding, RouteEntry
from proconsul.domain.mesh.edge.precedence import Candidate, candidates_of
from proconsul.domain.mesh.edge.published import (
    chosen_services,
    is_published,
    published_chain,
    services_of,
    unpublished_targets,
)
from proconsul.domain.mesh.edge.tokens import required_token
from proconsul.util.gocase import go_lower


class TokenDemand(NamedTuple):
    """What one rule demands for a service."""

    token: str
    """A description that is equal for equal requirements, or "" if it needs none."""
    needs_authorizer: bool
    """True if the rule asks the authorizers, and some other rule skips them."""
    demands_authorizer: bool
    """True if the rule denies its requests while no authorizer exists."""
    fronts: frozenset[str]
    """If the service has the weight 0: the rule's other backends, behind which it stands."""

    def is_met_by(self, candidate: Candidate) -> bool:
        """Returns True if another rule demands at least as much."""
        is_bypassed = self.needs_authorizer and candidate.skips_authorizer
        return self.token in ("", token_of(candidate)) and not is_bypassed


type ProtectedServices = Mapping[str, set[TokenDemand]]
"""By a backend's name in lower case."""
UNVERIFIED_BACKEND = "ExternalSNI could bypass a JWT or ExtAuthz, so use a terminating gateway"


def protected_services(listeners: Iterable[ListenerBinding]) -> ProtectedServices:
    """Returns the services that rules with a JWT or with `ExtAuthz` name, with any weight.

    If any rule skips the authorizer, those of all other rules count, too.
    """
    candidates = [
        candidate
        for bound in listeners
        for attachment in bound.attachments
        for candidate in candidates_of(bound.listener, attachment.route)
    ]
    has_exceptions = any(candidate.skips_authorizer for candidate in candidates)
    protected: dict[str, set[TokenDemand]] = {}
    for candidate in candidates:
        needs_authorizer = has_exceptions and not candidate.skips_authorizer
        for service, demand in _demands(candidate, needs_authorizer=needs_authorizer):
            protected.setdefault(service, set()).add(demand)
    return protected


def _demands(candidate: Candidate, *, needs_authorizer: bool) -> Iterator[tuple[str, TokenDemand]]:
    demands_authorizer = bool(candidate.authorization)
    if (token := token_of(candidate)) or needs_authorizer or demands_authorizer:
        called = frozenset(
            go_lower(row.name) for row in candidate.rule.services or () if row.weight
        )
        for service in services_of(candidate):
            fronts = frozenset() if service in called else called
            yield service, TokenDemand(token, needs_authorizer, demands_authorizer, fronts)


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

    A rule may reach a protected service if it has chosen that service, or demands as much.
    So may the backend behind which the service stands, since that gets the protected requests anyway.
    A published route reaches only what it lists, too.
    """
    unpublished = unpublished_targets(candidate, chain)
    forbidden = {
        key: unpublished[node.resolver.target]
        for key, node in (chain.nodes or {}).items()
        if node.resolver and node.resolver.target in unpublished
    }
    mark = " and deleting managed-by from its Meta" if is_published(candidate.route.entry) else ""
    for key, name, demands in _foreign_demands(candidate, chain, protected):
        if unmet := [row for row in demands if not row.is_met_by(candidate)]:
            lacking = (
                "the JWT for that service, so demand the same token"
                if any(row.token not in ("", token_of(candidate)) for row in unmet)
                else "the authorizer, so enable ExtAuthz"
            )
            forbidden[key] = (
                f"it can lead to {name} without {lacking}, or allow it by adding {name} to the "
                f"rule with Weight 0{mark}"
            )
    return forbidden


def demanding_nodes(
    candidate: Candidate, chain: CompiledDiscoveryChain, protected: ProtectedServices
) -> set[str]:
    """Returns the keys of the resolvers that a rule must not use while no authorizer exists.

    They lead to a service for which another rule demands one. If one exists, the rule asks it anyway.
    """
    return {
        key
        for key, _, demands in _foreign_demands(candidate, chain, protected)
        if candidate.authorization is None and any(row.demands_authorizer for row in demands)
    }


def _foreign_demands(
    candidate: Candidate, chain: CompiledDiscoveryChain, protected: ProtectedServices
) -> Iterator[tuple[str, str, list[TokenDemand]]]:
    """Yields a resolver's key, a service behind it that the rule does not name, and the demands for that."""
    named = chosen_services(candidate)
    backend = go_lower(chain.service_name)
    for key, targets in resolver_targets(published_chain(candidate, chain)).items():
        for name, demands in reached_services(targets, protected).items():
            if name not in named:
                yield key, name, [row for row in demands if backend not in row.fronts]


def resolver_targets(chain: CompiledDiscoveryChain) -> dict[str, list[DiscoveryTarget]]:
    """Returns the targets of each resolver, including those for failover, by the key of its node."""
    targets = {}
    for key, node in (chain.nodes or {}).items():
        if resolver := node.resolver:
            failover = resolver.failover.targets if resolver.failover else None
            names = (resolver.target, *(failover or ()))
            targets[key] = [(chain.targets or {})[name] for name in names]
    return targets


def blocked_routes(
    listeners: Sequence[ListenerBinding], entries: ChainEntries, datacenter: str
) -> Iterator[tuple[RouteEntry, str]]:
    """Yields the routes that do not follow a backend's chain, each with the predicate of a sentence."""
    protected = protected_services(listeners)
    for bound in listeners:
        for route in (attachment.route for attachment in bound.attachments):
            for backend in route.valid_backends if protected or is_published(route.entry) else ():
                chain = chain_of(backend, entries, datacenter)
                if bound.listener.protocol == "tcp" and protected and is_unverified(chain):
                    yield route.entry, f"has its port closed: {UNVERIFIED_BACKEND}"
                for candidate in candidates_of(bound.listener, route):
                    predicate = describe_block(candidate, chain, protected)
                    if predicate := predicate or _describe_lost_failover(candidate, chain):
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
    if _calls(candidate, backend):
        for reason in forbidden_nodes(candidate, chain, protected).values():
            return f"responds with 500 to some or all requests for {backend}: {reason}"
    return None


def _describe_lost_failover(candidate: Candidate, chain: CompiledDiscoveryChain) -> str | None:
    """It presumes that `describe_block` has found nothing, so only failover targets can be left."""
    if _calls(candidate, chain.service_name):
        for reason in unpublished_targets(candidate, chain).values():
            return f"leaves out a failover target of {chain.service_name}: {reason}"
    return None


def _calls(candidate: Candidate, backend: str) -> bool:
    return any(row.name == backend and row.weight for row in candidate.rule.services or ())


def token_of(candidate: Candidate) -> str:
    """Describes the JWT that a rule demands, equally for equal requirements. It is "" for none."""
    required = required_token(candidate.listener, candidate.rule)
    return repr(required) if required else ""
