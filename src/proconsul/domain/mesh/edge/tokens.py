"""Decides which JWT a request needs, from the settings of its listener, rule and backend."""

from __future__ import annotations

from functools import reduce

from proconsul.domain.mesh.config_entries.api_gateway import APIGatewayListener
from proconsul.domain.mesh.config_entries.http_route import HTTPRouteRule, HTTPService
from proconsul.domain.mesh.config_entries.intention_permissions import (
    IntentionJWTProvider,
    IntentionJWTRequirement,
)


def required_token(
    listener: APIGatewayListener, rule: HTTPRouteRule, backend: HTTPService
) -> IntentionJWTRequirement | None:
    """Returns the requirement, which has at least one provider, or None if no token is needed.

    The listener's `Default` applies if neither the rule nor the backend names a provider. The rule
    overrides the backend, and the listener's `Override` overrides everything.
    """
    own = [jwt for jwt in (backend.filters.jwt, rule.filters.jwt) if jwt and jwt.providers]
    default = listener.default.jwt if listener.default and not own else None
    override = listener.override.jwt if listener.override else None
    layers = [jwt for jwt in (default, *own, override) if jwt and jwt.providers]
    return reduce(_override, layers) if layers else None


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
