"""Limits a route of `services publish` to the services that were published on it.

The owner of a service writes its router, splitter and resolver, and so can lead its requests to any
service whose intentions allow the gateway, if only by `*`. The command therefore lists the services
behind the backend in the route, with the weight 0. The gateway compares the live discovery chain with
that list. If the route lists `blog` and `static`:

    the chain of `blog`                  visitors get
    routes /img to `static`              `static`
    routes /wiki to `wiki`               status 500 for /wiki
    fails over to `wiki`                 `blog`, without that failover

Routes without the command's mark follow every chain, as in Consul.
"""

import hashlib
from copy import replace

from proconsul.domain.mesh.discovery_chain.types import CompiledDiscoveryChain
from proconsul.domain.mesh.edge.binding import RouteEntry
from proconsul.domain.mesh.edge.precedence import Candidate
from proconsul.util.gocase import go_lower

AUTHOR = "proconsul services publish"
MARK = {"managed-by": AUTHOR}
"""The metadata of the entries that the command has written. An edit of a route keeps it."""
ALIAS_PREFIX = "edge_"
"""An alias, such as `edge_dc2_web`, leads to the instances of a service in one datacenter."""
PEER_SERVICES = "peer-services"
"""The key in a route's metadata for the services of peers, which a rule cannot name. Spaces separate them."""


def is_published(route: RouteEntry) -> bool:
    """Returns True if the route has the command's mark."""
    return MARK.items() <= (route.meta or {}).items()


def name_of(service: str, peer: str) -> str:
    """Returns `api`, or `api.acme.peer` for the service of a peer."""
    return f"{service}.{peer}.peer" if peer else service


def services_of(candidate: Candidate) -> set[str]:
    """Returns the backends of a rule in lower case, with any weight."""
    return {go_lower(service.name) for service in candidate.rule.services or ()}


def chosen_services(candidate: Candidate) -> set[str]:
    """Returns the backends that a rule's author has chosen. Other rules' JWTs and limits do not apply.

    In a published route, these are only the backend and the service of its alias. The other listed
    services come from the backend's discovery chain, which its owner writes.
    """
    named = services_of(candidate)
    if not is_published(candidate.route.entry):
        return named
    called = {go_lower(row.name) for row in candidate.rule.services or () if row.weight}
    aliases = [name for name in called if name.startswith(ALIAS_PREFIX)]
    return called | {name for name in named if any(row.endswith(f"_{name}") for row in aliases)}


def unpublished_targets(candidate: Candidate, chain: CompiledDiscoveryChain) -> dict[str, str]:
    """Returns the IDs of the targets that a rule must not use, each with the reason."""
    entry = candidate.route.entry
    if not is_published(entry):
        return {}
    local = services_of(candidate)
    of_peers = go_lower((entry.meta or {}).get(PEER_SERVICES, "")).split()
    reasons = {}
    for key, target in (chain.targets or {}).items():
        name = name_of(target.service, target.peer or "")
        if target.external:  # Nobody verifies its identity.
            reasons[key] = (
                f"ExternalSNI of {name} could be any service, so use a terminating gateway"
            )
        elif go_lower(name) not in (of_peers if target.peer else local):
            reasons[key] = (
                f"{name} is not published on this route. If visitors may reach it, repeat"
                " `proconsul services publish` with -force"
            )
    return reasons


def published_chain(candidate: Candidate, chain: CompiledDiscoveryChain) -> CompiledDiscoveryChain:
    """Returns the chain without failover to the targets that a rule must not use.

    Routes share clusters by name, so a chain that has lost a target gets other names for its clusters.
    """
    unpublished = unpublished_targets(candidate, chain)
    changed = {}
    for key, node in (chain.nodes or {}).items() if unpublished else ():
        if (resolver := node.resolver) and (failover := resolver.failover):
            kept = [target for target in failover.targets or () if target not in unpublished]
            if kept != (failover.targets or []):
                remaining = replace(failover, targets=kept) if kept else None
                changed[key] = replace(node, resolver=replace(resolver, failover=remaining))
    if not changed:
        return chain
    settings = repr((chain.customization_hash, sorted(unpublished)))
    digest = hashlib.sha256(settings.encode()).hexdigest()[:16]
    return replace(chain, nodes={**(chain.nodes or {}), **changed}, customization_hash=digest)
