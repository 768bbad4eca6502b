"""Decides which JWT a request to an API gateway needs, from the settings of its listener and its rule.

Three places can demand a token: the listener's `Default`, the filter of the route's rule, and the listener's
`Override`. Each lists providers, of which a token has to satisfy one, and each provider may demand claims. A
rule may replace the default. But no rule can admit a token that the override would refuse.

A setting without providers counts as absent. With the providers `a`, `b` and `c`:

    Default    rule    Override    accepted providers
    a          -       -           a
    a          b       -           b
    -          a, b    b, c        b
    a          -       c           c, because the two have no provider in common
    -          -       -           no token is needed

A provider that the override shares with the rule or the default needs the claims of both. If both have a
claim with the same path, only that of the override counts.
"""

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
    """Returns the requirement, which has at least one provider, or None if no token is needed."""
    default = listener.default.jwt if listener.default else None
    override = listener.override.jwt if listener.override else None
    own = next((jwt for jwt in (rule.filters.jwt, default) if jwt and jwt.providers), None)
    if override and override.providers:
        return _override(own, override) if own else override
    return own


def provider_choices(
    listeners: Sequence[APIGatewayListener], routes: Iterable[RouteEntry]
) -> frozenset[frozenset[str]]:
    """Returns each set of providers that some rule of an HTTP route would accept on one of the listeners."""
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
    """Returns the providers that both requirements name, with the claims of both, or else `stronger`."""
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
