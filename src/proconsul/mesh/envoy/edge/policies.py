"""CORS, rate limits and JWTs at an API gateway.

Every HTTP listener always has the same filters. Their settings arrive by RDS and ECDS, so a change
drains no connection and applies to those that are open. A route names its JWT requirement and carries
its claims, so it denies requests while the filter lacks that requirement.

A provider whose local keys Envoy cannot load accepts no token. The gateway finds such providers by trial, and
a rule whose providers change may get 403 meanwhile. If 64 trials do not suffice, all local keys are disabled.

A rate limit counts a request before its token is checked, and does not count preflights. A change of routes
refills no bucket.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from copy import deepcopy, replace
from dataclasses import dataclass, field
from itertools import combinations, islice
from urllib.parse import quote

from envoy.config.core.v3.base_pb2 import RuntimeFractionalPercent
from envoy.config.core.v3.config_source_pb2 import ExtensionConfigSource
from envoy.config.core.v3.extension_pb2 import TypedExtensionConfig
from envoy.config.route.v3.route_components_pb2 import RateLimit, Route, RouteAction, RouteMatch
from envoy.config.route.v3.route_pb2 import RouteConfiguration
from envoy.extensions.common.ratelimit.v3.ratelimit_pb2 import RateLimitDescriptor
from envoy.extensions.filters.http.cors.v3.cors_pb2 import Cors, CorsPolicy
from envoy.extensions.filters.http.jwt_authn.v3 import config_pb2 as jwt_pb2
from envoy.extensions.filters.http.local_ratelimit.v3.local_rate_limit_pb2 import LocalRateLimit
from envoy.extensions.filters.http.rbac.v3.rbac_pb2 import RBAC, RBACPerRoute
from envoy.extensions.filters.network.http_connection_manager.v3.http_connection_manager_pb2 import (
    HttpFilter,
)
from envoy.type.matcher.v3.string_pb2 import StringMatcher
from envoy.type.v3.token_bucket_pb2 import TokenBucket
from google.protobuf.message import Message

from proconsul.domain.mesh.config_entries.http_route import HTTPMatch
from proconsul.domain.mesh.config_entries.intention_permissions import (
    IntentionJWTRequirement,
    provider_names,
)
from proconsul.domain.mesh.config_entries.jwt_provider import claim_headers
from proconsul.domain.mesh.config_entries.kinds import WILDCARD, JWTProviderConfigEntry
from proconsul.domain.mesh.config_entries.route_policy import (
    RouteCORS,
    RoutePolicyConfigEntry,
    RouteRateLimit,
)
from proconsul.domain.mesh.discovery_chain.types import CompiledDiscoveryChain
from proconsul.domain.mesh.edge.binding import ListenerBinding
from proconsul.domain.mesh.edge.detours import LimitedServices
from proconsul.domain.mesh.edge.paths import path_sets
from proconsul.domain.mesh.edge.precedence import SharedLimit, candidates_of
from proconsul.domain.mesh.edge.protection import ProtectedServices
from proconsul.domain.mesh.edge.tokens import required_token
from proconsul.mesh.envoy import jwt
from proconsul.mesh.envoy.assembly import Assembly, Part
from proconsul.mesh.envoy.clusters import duration
from proconsul.mesh.envoy.edge.authorizers import placeholder_filter
from proconsul.mesh.envoy.edge.consul_sidecars import LiteralRules
from proconsul.mesh.envoy.edge.matches import add_conditions, route_match
from proconsul.mesh.envoy.forged_headers import remove_claims
from proconsul.mesh.envoy.http import RBAC_FILTER
from proconsul.mesh.envoy.resources import FROM_AGENT, XdsResource, pack

CORS_FILTER = "envoy.filters.http.cors"
RATE_LIMIT_FILTER = "envoy.filters.http.local_ratelimit"
PORT_LIMIT_FILTER = "proconsul.port_ratelimit"
KEY_TRIALS_MAX = 64
"""So many sets of providers are tried without their local keys, before all of them are."""
CLIENTS_MAX = 10_000
"""For each route, Envoy keeps the buckets of this many recent client addresses."""


@dataclass(frozen=True, slots=True)
class RouteInputs:
    """What the routes of a gateway refer to, by name."""

    chains: Mapping[str, CompiledDiscoveryChain]
    policies: Mapping[str, RoutePolicyConfigEntry] = field(default_factory=dict)
    providers: Mapping[str, JWTProviderConfigEntry] = field(default_factory=dict)
    protected: ProtectedServices = field(default_factory=dict)
    recent_choices: frozenset[frozenset[str]] = frozenset()
    """Lists of providers that the routes in Envoy may still name."""
    limited: LimitedServices = field(default_factory=dict)
    literal_rules: Mapping[str, LiteralRules] = field(default_factory=dict)
    """For the services that may have a sidecar of Consul, by their names in lower case."""


def policy_filters() -> list[HttpFilter]:
    """Returns the filters that precede the router.

    CORS is first, because a preflight has no token, and scripts must be able to read a 401 or 429.
    The rate limit precedes the costly verification of signatures.
    """
    return [
        HttpFilter(name=CORS_FILTER, typed_config=pack(Cors())),
        _discovered_filter(RATE_LIMIT_FILTER, LocalRateLimit()),
        HttpFilter(name=PORT_LIMIT_FILTER, typed_config=pack(LocalRateLimit(stat_prefix="edge"))),
        _discovered_filter(jwt.JWT_FILTER, jwt_pb2.JwtAuthentication()),
        HttpFilter(name=RBAC_FILTER, typed_config=pack(RBAC())),
        placeholder_filter(),
    ]


def _discovered_filter(name: str, example: Message) -> HttpFilter:
    discovery = ExtensionConfigSource(config_source=FROM_AGENT, type_urls=[pack(example).type_url])
    return HttpFilter(name=name, config_discovery=discovery)


def _filter_resource(name: str, settings: Message) -> XdsResource:
    return XdsResource.of(name, TypedExtensionConfig(name=name, typed_config=pack(settings)))


def add_policies(
    assembly: Assembly, listeners: Sequence[ListenerBinding], inputs: RouteInputs
) -> None:
    """Adds the settings of `policy_filters` for a whole gateway, and the clusters of remote keys."""
    # Unattached policies are included, so that a limit is in place before its route arrives.
    assembly.add("the rate limits", _rate_limits, limits_of(inputs))
    choices = inputs.recent_choices | {
        frozenset(provider_names(required))
        for binding in listeners
        for attachment in binding.attachments
        for candidate in candidates_of(binding.listener, attachment.route)
        if (required := required_token(binding.listener, candidate.rule))
    }
    providers = {}
    for name in sorted(inputs.providers.keys() & frozenset().union(*choices)):
        label = f"the jwt-provider {name}"
        if settings := assembly.share(label, None, jwt.provider_settings, inputs.providers[name]):
            providers[name] = settings
            assembly.add(label, jwt.keys_cluster, inputs.providers[name])
    assembly.add("the JWT requirements", _authentication, choices, providers)


def limit_port(routes: RouteConfiguration, inputs: RouteInputs) -> None:
    """Adds buckets that all connections of a port share. Any change of the routes refills them."""
    if limits := limits_of(inputs):
        settings = _buckets(limits)
        # Envoy demands a bucket for all other requests here.
        settings.token_bucket.max_tokens = settings.token_bucket.tokens_per_fill.value = 1 << 30
        settings.token_bucket.fill_interval.seconds = 1
        routes.typed_per_filter_config[PORT_LIMIT_FILTER].CopyFrom(pack(settings))


def limits_of(inputs: RouteInputs) -> dict[str, RouteRateLimit]:
    """Returns the rate limits by the names of their routes."""
    return {name: each.rate_limit for name, each in inputs.policies.items() if each.rate_limit}


def _rate_limits(limits: Mapping[str, RouteRateLimit]) -> Part:
    """Yields buckets that survive changes of routes, which the owner of any backend can cause.

    Each filter chain has its own, and a client chooses the chain by SNI. So `limit_port` is needed, too.
    """
    yield _filter_resource(RATE_LIMIT_FILTER, _buckets(limits))


def _buckets(limits: Mapping[str, RouteRateLimit]) -> LocalRateLimit:
    always = RuntimeFractionalPercent(default_value={"numerator": 100})
    settings = LocalRateLimit(
        stat_prefix="edge",
        filter_enabled=always,
        filter_enforced=always,
        max_dynamic_descriptors={"value": CLIENTS_MAX},
        rate_limited_as_resource_exhausted=True,
    )
    for name, limit in sorted(limits.items()):
        route = RateLimitDescriptor.Entry(key="generic_key", value=_escape(name))
        client = RateLimitDescriptor.Entry(key="masked_remote_address")
        for requests, entries in (
            (limit.requests, [route]),
            (limit.requests_per_client, [route, client]),
        ):
            if requests:
                bucket = TokenBucket(max_tokens=requests, fill_interval=duration(limit.interval_s))
                bucket.tokens_per_fill.value = requests
                settings.descriptors.add(entries=entries, token_bucket=bucket)
    return settings


def _authentication(
    choices: Iterable[frozenset[str]], providers: Mapping[str, jwt_pb2.JwtProvider]
) -> Part:
    """Yields a requirement for each choice of providers, unless all of them are missing."""
    settings = jwt_pb2.JwtAuthentication(providers=providers)
    for names in choices:
        usable = sorted(names & providers.keys())
        for name in usable:
            choice = settings.requirement_map[_requirement_name(names)]
            attempt = choice if len(usable) == 1 else choice.requires_any.requirements.add()
            attempt.provider_name = name
    # Only Envoy knows which keys it can load, and it rejects all settings for one provider's.
    local = tuple(name for name in providers if providers[name].HasField("local_jwks"))
    subsets = (names for size in range(len(local)) for names in combinations(local, size))
    resource = _without_keys(settings, local)
    for dropped in reversed(list(islice(subsets, KEY_TRIALS_MAX))):
        resource = replace(_without_keys(settings, dropped), fallback=resource)
    yield resource


def _without_keys(complete: jwt_pb2.JwtAuthentication, providers: Sequence[str]) -> XdsResource:
    settings = deepcopy(complete)
    jwt.drop_local_keys(settings.providers[name] for name in providers)
    problems = tuple(
        f"the jwt-provider {name} accepts no token: correct the local keys that Envoy cannot load"
        for name in providers
    )
    return replace(_filter_resource(jwt.JWT_FILTER, settings), problems=problems)


def _requirement_name(providers: Iterable[str]) -> str:
    return "any:" + ",".join(sorted(map(_escape, providers)))


def _escape(name: str) -> str:
    """Escapes a name without percent signs, which Envoy would take for variables."""
    return quote(name, safe="", errors="replace").replace("%", "=")


def token_settings(
    required: IntentionJWTRequirement | None,
    providers: Mapping[str, JWTProviderConfigEntry],
) -> Route:
    """Returns the part of a route that demands a token, and removes other providers' payload headers."""
    route = Route()
    names = provider_names(required)
    named = (providers[name] for name in names & providers.keys())
    verified = claim_headers(entry for entry in named if not any(entry.problems()))
    remove_claims(route, claim_headers(providers.values()) - verified)
    if required:
        selection = jwt_pb2.PerRouteConfig(requirement_name=_requirement_name(names))
        route.typed_per_filter_config[jwt.JWT_FILTER].CopyFrom(pack(selection))
        claims = RBACPerRoute()
        policy = claims.rbac.rules.policies["jwt"]
        policy.permissions.append(jwt.token_condition(required))
        policy.principals.add(any=True)
        route.typed_per_filter_config[RBAC_FILTER].CopyFrom(pack(claims))
    return route


def apply_policy(route: Route, policy: RoutePolicyConfigEntry) -> None:
    """Gives a route the settings for CORS, and makes its requests count towards the rate limit."""
    if cors := policy.cors:
        settings = CorsPolicy(
            allow_origin_string_match=[_origin_matcher(cors)],
            allow_methods=",".join(cors.allow_methods or ()),
            allow_headers=",".join(cors.allow_headers or ()),
            expose_headers=",".join(cors.expose_headers or ()),
            max_age=str(cors.max_age_ns // 10**9 or ""),
            allow_credentials={"value": cors.allow_credentials},
            forward_not_matching_preflights={"value": False},
        )
        route.typed_per_filter_config[CORS_FILTER].CopyFrom(pack(settings))
        # Envoy names the caller's origin in the response, so caches must not share it.
        route.response_headers_to_add.add(header={"key": "vary", "value": "Origin"})
    if policy.rate_limit and route.HasField("route"):
        own = RateLimit.Action(generic_key={"descriptor_value": _escape(policy.name)})
        route.route.rate_limits.extend(_counted_as(own))


def shared_limits(limits: Iterable[SharedLimit]) -> RouteAction:
    """Returns the part of a route that counts some of its requests in the buckets of other routes."""
    action = RouteAction()
    for limit in limits:
        match = RouteMatch()
        add_conditions(match, limit.match)
        bucket = RateLimit.Action.HeaderValueMatch(
            descriptor_key="generic_key",
            descriptor_value=_escape(limit.route),
            headers=match.headers,
        )
        action.rate_limits.extend(_counted_as(RateLimit.Action(header_value_match=bucket)))
    return action


def _counted_as(route: RateLimit.Action) -> list[RateLimit]:
    # An IPv6 client can choose among all addresses of its network.
    client = RateLimit.Action(masked_remote_address={"v6_prefix_mask_len": {"value": 64}})
    return [RateLimit(actions=[route, client]), RateLimit(actions=[route])]


def preflight_routes(match: HTTPMatch, cors: RouteCORS) -> Iterator[Route]:
    """Yields routes for the preflights of a match, which lack its method and its headers.

    They lead nowhere, because the CORS filter responds.
    """
    if not (match.method or match.headers):
        return
    method = StringMatcher(safe_regex={"regex": re.escape(match.method) or ".+"})
    for paths in path_sets(match.path):
        preflight = route_match(paths, HTTPMatch(method="OPTIONS", query=match.query))
        preflight.headers.add(name="origin", string_match=_origin_matcher(cors))
        preflight.headers.add(name="access-control-request-method", string_match=method)
        # No cluster is named OPTIONS. With `ValidateClusters`, Envoy would reject an unknown name.
        yield Route(match=preflight, route={"cluster_header": ":method"})


def _origin_matcher(cors: RouteCORS) -> StringMatcher:
    expressions = (
        ".+" if origin == WILDCARD else re.escape(origin).replace(r"\*", "[-_.a-z0-9]+")
        for origin in cors.allow_origins or ()
    )
    return StringMatcher(safe_regex={"regex": "|".join(expressions)})
