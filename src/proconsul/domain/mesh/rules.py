"""Rules of the mesh that both Envoy's configuration and `mesh why` follow.

They are kept apart from `mesh.envoy`, so that explaining a call does not load Envoy's types.
"""

from collections.abc import Container, Iterable
from copy import replace

from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.intention_permissions import (
    IntentionJWTRequirement,
    IntentionPermission,
)
from proconsul.domain.mesh.intentions.types import ALLOW, DENY, Intention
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
