"""Rules of the mesh that both Envoy's configuration and `mesh why` follow.

They are kept apart from `mesh.envoy`, so that explaining a call does not load Envoy's types.
"""

from collections.abc import Container, Iterable
from copy import replace

from proconsul.domain.catalog.types import CRITICAL, TERMINATING_GATEWAY, WARNING, CheckServiceNode
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.intention_permissions import (
    IntentionJWTRequirement,
    IntentionPermission,
)
from proconsul.domain.mesh.discovery_chain.types import (
    DiscoveryFailover,
    DiscoveryResolver,
    DiscoveryTarget,
)
from proconsul.domain.mesh.intentions.types import ALLOW, DENY, Intention
from proconsul.domain.mesh.local_listeners import is_outbound_only
from proconsul.util.gocase import go_lower

type Grant = bool | tuple[IntentionPermission, ...]
"""A source may do everything, nothing, or what the first matching permission allows."""
REQUIRE_JWT = "require a JWT for"
"""An action that occurs only in grants. It denies the matching requests that lack the permission's token,
and leaves the others to the next permission."""


def grant_of(
    intention: Intention, *, default_allows: bool, providers: Container[str] | None = None
) -> Grant:
    """Returns what an intention allows. The default policy applies to requests that match no permission.

    `providers` are the names of the existing `jwt-provider` entries, if they are known.
    """
    if intention.unsupported_condition or not (intention.permissions or intention.action == ALLOW):
        return False
    required = _require(IntentionPermission(jwt=intention.jwt or None), providers)
    if required and required[0].action == DENY:
        return False
    if not intention.permissions:
        return (*required, IntentionPermission(ALLOW)) if required else True
    own = (rule for wanted in intention.permissions for rule in _enforceable(wanted, providers))
    rest = (IntentionPermission(action=ALLOW),) if default_allows else ()
    return (*required, *own, *rest)


def allows_something(grant: Grant) -> bool:
    """Returns False if a grant denies every request."""
    return grant is True or any(permission.action == ALLOW for permission in grant or ())


def _enforceable(
    permission: IntentionPermission, providers: Container[str] | None
) -> list[IntentionPermission]:
    """Turns a permission that we cannot evaluate into a denial of all requests that it might match."""
    if permission.http is None or not permission.http.is_understood:
        return [IntentionPermission(DENY)]
    if permission.action != ALLOW:
        return [IntentionPermission(DENY, permission.http)]
    required = _require(permission, providers)
    if required and required[0].action == DENY:
        return required
    return [*required, IntentionPermission(ALLOW, permission.http)]


def _require(
    permission: IntentionPermission, providers: Container[str] | None
) -> list[IntentionPermission]:
    """Returns the rule for a permission's JWT, if it has one. It is a denial if no provider exists."""
    if not (named := permission.jwt and permission.jwt.providers):
        return []
    usable = [provider for provider in named if providers is None or provider.name in providers]
    if not usable:
        return [replace(permission, action=DENY)]
    return [IntentionPermission(REQUIRE_JWT, permission.http, IntentionJWTRequirement(usable))]


def by_cluster(intentions: Iterable[Intention]) -> dict[str, list[Intention]]:
    """Groups intentions by the peer of their source, in lower case. Our own cluster is "", and always there.

    An intention matches only the callers of its cluster, even one for `*`.
    """
    groups: dict[str, list[Intention]] = {"": []}
    for intention in intentions:
        is_known = intention.source_namespace in {kinds.DEFAULT_NAMESPACE, kinds.WILDCARD}
        if is_known and not intention.names_partition:
            groups.setdefault(go_lower(intention.source_peer or ""), []).append(intention)
    return groups


def allowed_destinations(
    intentions: Iterable[Intention], services: Iterable[str], *, default_allows: bool
) -> list[str]:
    """Returns the names that a source may call with some requests: of its intentions, and of `services`.

    The intentions must match the source, and be in the order of precedence. `services` is read only if
    the source may call services that no intention names.
    """
    verdicts: dict[str, bool] = {}
    for intention in intentions:
        namespace = intention.destination_namespace
        if not intention.is_foreign and namespace in (kinds.DEFAULT_NAMESPACE, kinds.WILDCARD):
            may_call = bool(grant_of(intention, default_allows=default_allows))
            verdicts.setdefault(intention.destination_name, may_call)
    others = verdicts.pop(kinds.WILDCARD, default_allows)
    names: dict[str, str] = {}
    for name in (*verdicts, *services) if others else verdicts:
        if verdicts.get(name, others):
            names.setdefault(go_lower(name), name)
    return sorted(names.values())


def health_of(node: CheckServiceNode, *, only_passing: bool = False) -> tuple[bool, int]:
    """Returns whether an instance gets calls, and its weight, which is at least 1."""
    states = {check.status for check in node.checks or ()}
    weight = 1
    if (weights := node.service.weights) is not None:
        weight = weights.warning if WARNING in states else weights.passing
    is_failing = CRITICAL in states or (only_passing and WARNING in states)
    # A weight of 0 asks for no traffic at all, and so does the sidecar of a program that only calls.
    wants_calls = weight > 0 and not (node.service.kind and is_outbound_only(node.service.meta))
    return wants_calls and not is_failing, max(weight, 1)


def is_terminating(node: CheckServiceNode) -> bool:
    """Returns True for a terminating gateway, whose checks say nothing about the services behind it."""
    return node.service.kind == TERMINATING_GATEWAY


def proxy_filter(subset: kinds.ServiceResolverSubset) -> str:
    """Returns the filter for the proxies that accept calls for a subset.

    Every terminating gateway passes, because it applies the subset to the instances behind it. `or` has the
    lowest precedence, so the subset's filter needs no parentheses.
    """
    return subset.filter and f'Service.Kind == "{TERMINATING_GATEWAY}" or {subset.filter}'


def without_ignored_checks(selected: Iterable[CheckServiceNode]) -> list[CheckServiceNode]:
    """Removes the critical checks from the result of a prepared query. They are its `IgnoreCheckIDs`."""
    return [
        replace(node, checks=[check for check in node.checks or () if check.status != CRITICAL])
        for node in selected
    ]


def gateway_mode_entries(service: str) -> tuple[tuple[str, str], ...]:
    """Returns kind and name of the entries that may set the gateway mode for a service. The first wins."""
    return (kinds.SERVICE_DEFAULTS, service), (kinds.PROXY_DEFAULTS, kinds.PROXY_CONFIG_GLOBAL)


def gateway_mode_of(entry: kinds.ConfigEntry | None) -> str:
    """Returns the mesh gateway mode that a config entry sets, or ""."""
    if isinstance(entry, kinds.ServiceConfigEntry | kinds.ProxyConfigEntry):
        return entry.mesh_gateway.mode
    return ""


def first_gateways(target: DiscoveryTarget, datacenter: str) -> str:
    """Returns the datacenter whose mesh gateways a caller in `datacenter` dials, or "" if it uses none."""
    if target.datacenter == datacenter:
        return ""
    return {"local": datacenter, "remote": target.datacenter}.get(target.mesh_gateway.mode, "")


def failover_order(resolver: DiscoveryResolver) -> tuple[str, ...]:
    """Returns the IDs of a resolver's targets, in the order in which they are tried."""
    failover = resolver.failover or DiscoveryFailover()
    return (resolver.target, *(failover.targets or ()), *(failover.unreachable or ()))
