"""Decides which JWT a request needs, from the settings of its listener and its rule."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from proconsul.domain.mesh.config_entries.api_gateway import APIGatewayListener
from proconsul.domain.mesh.config_entries.http_route import HTTPRouteConfigEntry, HTTPRouteRule
from proconsul.domain.mesh.config_entries.intention_permissions import (
    IntentionJWTProvider,
    IntentionJWTRequirement,
    provider_names,
)
from proconsul.domain.mesh.edge.binding import RouteEntry


def required_token(
    listener: APIGatewayListener, rule: HTTPRouteRule
) -> IntentionJWTRequirement | None:
    """Returns the requirement, which has at least one provider, or None if no token is needed.

    The listener's `Default` applies unless the rule names a provider. `Override` applies on top.
    """
    default = listener.default.jwt if listener.default else None
    override = listener.override.jwt if listener.override else None
    own = next((jwt for jwt in (rule.filters.jwt, default) if jwt and jwt.providers), None)
    if override and override.providers:
        return _override(own, override) if own else override
    return own


def provider_choices(
    listeners: Sequence[APIGatewayListener], routes: Iterable[RouteEntry]
) -> frozenset[frozenset[str]]:
    """Returns each list of providers that a rule would accept on one of the listeners."""
    return frozenset(
        frozenset(provider_names(required))
        for route in routes
        if isinstance(route, HTTPRouteConfigEntry)
        for rule in route.rules or ()
        for listener in listeners
        if (required := required_token(listener, rule))
    )


def _override(
    weaker: IntentionJWTRequirement, stronger: IntentionJWTRequirement
) -> IntentionJWTRequirement:
    """Returns the providers of both with the claims of both. If they share none, `stronger` wins."""
    shared = [
        _merge_claims(lower, upper)
        for upper in stronger.providers or ()
        for lower in weaker.providers or ()
        if lower.name == upper.name
    ]
    return IntentionJWTRequirement(shared) if shared else stronger


def _merge_claims(
    weaker: IntentionJWTProvider, stronger: IntentionJWTProvider
) -> IntentionJWTProvider:
    claims = stronger.verify_claims or []
    paths = [claim.path for claim in claims]
    kept = [claim for claim in weaker.verify_claims or () if claim.path not in paths]
    return IntentionJWTProvider(stronger.name, claims + kept)
