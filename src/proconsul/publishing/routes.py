"""The `http-route` and the `route-policy` of one published host and path."""

from collections.abc import Iterator, Sequence
from copy import replace
from dataclasses import dataclass
from typing import NamedTuple

from msgspec import UNSET

from proconsul.domain.enrolment.machines import EDGE_SERVICE
from proconsul.domain.mesh.config_entries import http_route as r
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.gateway_policy import STREAM_IDLE_S
from proconsul.domain.mesh.config_entries.headers import HTTPHeaderModifiers
from proconsul.domain.mesh.config_entries.intention_permissions import (
    IntentionJWTProvider,
    IntentionJWTRequirement,
)
from proconsul.domain.mesh.config_entries.route_policy import (
    RouteCORS,
    RoutePolicyConfigEntry,
    RouteRateLimit,
)
from proconsul.domain.mesh.config_entries.status import ResourceReference
from proconsul.domain.mesh.edge.binding import gateways_of
from proconsul.domain.mesh.edge.open_paths import JWT, RATE_LIMIT
from proconsul.domain.mesh.edge.published import MARK, PEER_SERVICES
from proconsul.publishing.changes import (
    EntryChange,
    StoredEntries,
    delete,
    foreign_entry,
    is_same,
    put,
    short_digest,
)
from proconsul.publishing.listeners import HTTPS
from proconsul.util.command_errors import CommandError

REVISION_HEADER = "x-route-revision"
INHERITED = "inherited"
_CORS = RouteCORS(
    allow_methods=["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE"],
    allow_headers=["Authorization", "Content-Type"],
)


@dataclass(frozen=True, slots=True, kw_only=True)
class RouteOptions:
    """None keeps the present setting, so that a repeated command never lifts a restriction."""

    jwt_providers: Sequence[str] | None = None
    cors_origins: Sequence[str] | None = None
    rate_limit: tuple[int, int] | None = None
    """The requests of one client, and their interval in seconds. 0 requests remove the limit."""
    timeout_ms: int | None = None
    """0 removes the timeout."""


class SiteRoute(NamedTuple):
    """All that varies in a generated route."""

    host: str
    path: str
    backend: str = ""
    """It is empty if the route is not planned yet, or is an operator's."""
    jwt_providers: Sequence[str] = ()
    behind: Sequence[str] = ()
    """The only services to which `backend` may lead. They have the weight 0, and a JWT protects them too."""
    timeout_ms: int = 0
    """The limit for a whole response, or 0. It also replaces the edge's limit for silence, if longer."""
    jwt_origin: str = ""
    limit_origin: str = ""
    """Each is `INHERITED`, `TURNED_OFF` or empty."""
    of_peers: Sequence[str] = ()
    """The services of peers to which `backend` may lead, such as `api.acme.peer`."""

    @classmethod
    def of(cls, entry: r.HTTPRouteConfigEntry) -> SiteRoute | None:
        """Returns None if an operator has written or edited the entry."""
        rule = entry.rules[0] if entry.rules else r.HTTPRouteRule()
        if not (entry.hostnames and rule.matches and rule.services):
            return None
        jwt = rule.filters.jwt or IntentionJWTRequirement()
        providers = [provider.name for provider in jwt.providers or ()]
        backend, *behind = (service.name for service in rule.services)
        route = cls(entry.hostnames[0], rule.matches[0].path.value, backend, providers, behind)
        if timeouts := rule.filters.timeout_filter:
            route = route._replace(timeout_ms=timeouts.request_timeout_ns // 10**6)
        meta = entry.meta or {}
        route = route._replace(jwt_origin=meta.get(JWT, ""), limit_origin=meta.get(RATE_LIMIT, ""))
        route = route._replace(of_peers=meta.get(PEER_SERVICES, "").split())
        return route if is_same(route.entry(), entry) else None

    @property
    def name(self) -> str:
        """The name of its entries, such as `shop.example.com~api`."""
        return self.host.replace("*", "_") + self.path.rstrip("/").replace("/", "~")

    @property
    def url(self) -> str:
        return f"https://{self.host}{self.path}"

    @property
    def listed(self) -> set[str]:
        """All that visitors may reach."""
        return {self.backend, *self.behind, *self.of_peers}

    @property
    def revision(self) -> str:
        """Responses carry it. Otherwise a probe could not tell this route from the one that it replaces."""
        settings = " ".join(
            (self.url, self.backend, *self.jwt_providers, *self.behind, *self.of_peers)
        )
        return short_digest(f"{settings} {self.timeout_ms}" if self.timeout_ms else settings)

    @property
    def match(self) -> r.HTTPMatch:
        return r.HTTPMatch(path=r.HTTPPathMatch("prefix", self.path))

    def entry(self) -> r.HTTPRouteConfigEntry:
        providers = [IntentionJWTProvider(name) for name in self.jwt_providers]
        timeout_ns = self.timeout_ms * 10**6
        idle_ns = timeout_ns if timeout_ns > STREAM_IDLE_S * 1e9 else 0
        rule = r.HTTPRouteRule(
            filters=r.HTTPFilters(
                jwt=IntentionJWTRequirement(providers) if providers else UNSET,
                timeout_filter=r.TimeoutFilter(timeout_ns, idle_ns) if timeout_ns else UNSET,
            ),
            response_filters=r.HTTPResponseFilters(
                [HTTPHeaderModifiers(set={REVISION_HEADER: self.revision})]
            ),
            matches=[self.match],
            services=[
                r.HTTPService(self.backend, weight=1),
                *(r.HTTPService(name, weight=0) for name in self.behind),
            ],
        )
        parent = ResourceReference(kinds.API_GATEWAY, EDGE_SERVICE, HTTPS)
        notes = {
            JWT: self.jwt_origin,
            RATE_LIMIT: self.limit_origin,
            PEER_SERVICES: " ".join(self.of_peers),
        }
        meta = MARK | {key: note for key, note in notes.items() if note}
        return r.HTTPRouteConfigEntry(
            name=self.name, parents=[parent], hostnames=[self.host], rules=[rule], meta=meta
        )


def edge_routes(stored: StoredEntries) -> list[r.HTTPRouteConfigEntry]:
    """Returns the HTTP routes that name the edge as a parent."""
    return [
        route for route in stored.all(r.HTTPRouteConfigEntry) if EDGE_SERVICE in gateways_of(route)
    ]


def generated_routes(stored: StoredEntries) -> list[SiteRoute]:
    """Returns the routes that the command has written, and that nobody has edited."""
    return list(filter(None, map(SiteRoute.of, edge_routes(stored))))


def has_path(entry: r.HTTPRouteConfigEntry, path: str) -> bool:
    """Returns True if a rule takes all requests with exactly this prefix."""
    matches = (match for rule in entry.rules or () for match in rule.matches or [r.HTTPMatch()])
    return any(
        match.path.match in ("", "prefix")
        and match.path.value.rstrip("/") == path.rstrip("/")
        and not (match.method or match.headers or match.query)
        for match in matches
    )


def plan_route(route: SiteRoute, stored: StoredEntries) -> Iterator[EntryChange]:
    """Plans a route that is new or unedited. Raises `CommandError`."""
    for name in route.jwt_providers:
        if stored.find(kinds.JWT_PROVIDER, name) is None:
            raise CommandError(
                f"There is no jwt-provider {name}: write it with `proconsul config write`"
            )
    for other in edge_routes(stored):
        has_host = route.host in map(str.lower, other.hostnames or ())
        if other.name != route.name and has_host and has_path(other, route.path):
            raise foreign_entry(other, f"it already serves {route.url}, so change or delete it")
    yield from put(stored, route.entry())


def plan_policy(name: str, options: RouteOptions, stored: StoredEntries) -> Iterator[EntryChange]:
    """Plans the CORS settings and the rate limit of a route. Raises `CommandError`."""
    present = stored.get(RoutePolicyConfigEntry, name)
    before = present or RoutePolicyConfigEntry(name=name, meta=MARK)
    after = _with_options(before, options)
    if is_same(before, after):
        return
    if present and not is_unedited(present):
        raise foreign_entry(present, "change it with `proconsul config write`")
    yield from put(stored, after) if after.cors or after.rate_limit else [delete(before)]


def plan_policy_removal(name: str, stored: StoredEntries) -> Iterator[EntryChange]:
    """Plans to delete the policy of a route, unless an operator has edited it."""
    if (present := stored.get(RoutePolicyConfigEntry, name)) and is_unedited(present):
        yield delete(present)


def _with_options(policy: RoutePolicyConfigEntry, options: RouteOptions) -> RoutePolicyConfigEntry:
    if (origins := options.cors_origins) is not None:
        policy = replace(policy, cors=replace(_CORS, allow_origins=[*origins]) if origins else None)
    if options.rate_limit is not None:
        requests, interval_s = options.rate_limit
        limit = RouteRateLimit(requests_per_client=requests, interval_ns=interval_s * 10**9)
        policy = replace(policy, rate_limit=limit if requests else None)
    return policy


def is_unedited(policy: RoutePolicyConfigEntry) -> bool:
    """Returns True if the command could have written the policy."""
    limit = policy.rate_limit
    options = RouteOptions(
        cors_origins=policy.cors.allow_origins if policy.cors else None,
        rate_limit=(limit.requests_per_client, limit.interval_s) if limit else None,
    )
    return is_same(
        policy, _with_options(RoutePolicyConfigEntry(name=policy.name, meta=MARK), options)
    )
