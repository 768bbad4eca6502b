"""Turns one intention into the ordered rules for its source."""

from collections.abc import Container
from copy import replace

from proconsul.domain.mesh.config_entries.intention_permissions import (
    IntentionJWTRequirement,
    IntentionPermission,
)
from proconsul.domain.mesh.intentions.types import ALLOW, DENY, Intention

type Grant = bool | tuple[IntentionPermission, ...]
"""A source may do everything, nothing, or what the first matching permission allows."""
REQUIRE_JWT = "require a JWT for"
"""An action that occurs only in grants. It denies the matching requests that lack the permission's token,
and leaves the others to the next permission."""


def grant_of(
    intention: Intention, *, default_allows: bool, providers: Container[str] | None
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


def effective_rules(grant: Grant) -> list[IntentionPermission]:
    """Returns a grant's rules up to the first that decides every request. The rest is denied."""
    if grant is True:
        return [IntentionPermission(ALLOW)]
    rules = []
    for rule in (*(grant or ()), IntentionPermission(DENY)):
        rules.append(rule)
        http = rule.http
        has_condition = http and (http.named_path or http.header or http.methods)
        if not has_condition and rule.action != REQUIRE_JWT:
            break
    return rules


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
