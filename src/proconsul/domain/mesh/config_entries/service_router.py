"""The config entry `service-router` (`agent/structs/config_entry_discoverychain.go`)."""

from collections.abc import Iterator
from copy import replace
from typing import Annotated, Self, override

from msgspec import UNSET, Meta, structs

from proconsul.compat.capabilities import Capability
from proconsul.domain.base import GoStruct
from proconsul.domain.codec.json_view import DurationString, LaterDuration
from proconsul.domain.fields import Later, Tag
from proconsul.domain.mesh.config_entries.entry import ConfigEntry
from proconsul.domain.mesh.config_entries.headers import HeaderChanges
from proconsul.util.goquote import go_quote as quote

SERVICE_ROUTER = "service-router"
RETRY_CONDITIONS = (
    "5xx", "gateway-error", "reset", "connect-failure", "envoy-ratelimited", "retriable-4xx",
    "refused-stream", "cancelled", "deadline-exceeded", "internal", "resource-exhausted", "unavailable",
)  # fmt: skip

type Uint32 = Annotated[int, Meta(ge=0, lt=1 << 32)]


class ServiceRouteHTTPMatchHeader(GoStruct, frozen=True, gc=False):
    FIELD_TAGS = Tag.OMIT_EMPTY

    name: Annotated[str, Tag.KEEP_EMPTY] = ""
    present: bool = False
    exact: str = ""
    prefix: str = ""
    suffix: str = ""
    regex: str = ""
    invert: bool = False


class ServiceRouteHTTPMatchQueryParam(GoStruct, frozen=True, gc=False):
    FIELD_TAGS = Tag.OMIT_EMPTY

    name: Annotated[str, Tag.KEEP_EMPTY] = ""
    present: bool = False
    exact: str = ""
    regex: str = ""


class ServiceRouteHTTPMatch(GoStruct, frozen=True, gc=False):
    """A request matches if it fits everything that is set."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    path_exact: str = ""
    path_prefix: str = ""
    path_regex: str = ""
    case_insensitive: Annotated[Later[bool], Capability.SCHEMA_1_22] = UNSET
    """It applies to the path."""
    header: list[ServiceRouteHTTPMatchHeader] | None = None
    query_param: list[ServiceRouteHTTPMatchQueryParam] | None = None
    methods: list[str] | None = None


class ServiceRouteMatch(GoStruct, frozen=True, gc=False):
    FIELD_TAGS = Tag.OMIT_EMPTY

    http: ServiceRouteHTTPMatch | None = None


class ServiceRouteDestination(HeaderChanges, frozen=True, gc=False):
    """The destination of a route's requests, and how often they are retried."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    service: str = ""
    service_subset: str = ""
    namespace: str = ""
    partition: Later[str] = UNSET
    """It can only be `default`, which has no effect, so a server that lacks the field may drop it."""
    prefix_rewrite: str = ""
    request_timeout_ns: Annotated[DurationString, Tag.JSON_FIRST] = 0
    idle_timeout_ns: LaterDuration = UNSET
    num_retries: Uint32 = 0
    retry_on_connect_failure: bool = False
    retry_on: Later[list[str]] = UNSET
    retry_on_status_codes: list[Uint32] | None = None


class ServiceRoute(GoStruct, frozen=True, gc=False):
    FIELD_TAGS = Tag.OMIT_EMPTY

    match: ServiceRouteMatch | None = None
    destination: ServiceRouteDestination | None = None


class ServiceRouterConfigEntry(ConfigEntry, frozen=True, gc=False):
    """`service-router`: the first matching route decides where a request goes."""

    KIND = SERVICE_ROUTER
    NEEDS = Capability.NONE

    routes: Annotated[list[ServiceRoute] | None, Tag.KEEP_EMPTY] = None

    @override
    def normalize(self) -> Self:
        routes = self.routes and [_normal_route(route) for route in self.routes]
        return structs.replace(super().normalize(), routes=routes)

    @override
    def problems(self) -> Iterator[str]:
        if not self.name:
            yield "Name is required"
        yield from super().problems()
        for at, route in enumerate(self.routes or ()):
            http = route.match.http if route.match is not None else None
            if http is not None:
                yield from _match_problems(f"Route[{at}]", http)
            rewritable = http is not None and bool(http.path_exact or http.path_prefix)
            destination = route.destination or ServiceRouteDestination()
            if destination.prefix_rewrite and not rewritable:
                yield (
                    f"Route[{at}] cannot make use of PrefixRewrite without configuring either "
                    "PathExact or PathPrefix"
                )
            for condition in destination.retry_on or ():
                if condition not in RETRY_CONDITIONS:
                    yield (
                        f"Route[{at}] contains an invalid retry condition: {quote(condition)}: "
                        f"use {', '.join(RETRY_CONDITIONS)}"
                    )
            yield from destination.header_problems(f"Route[{at}]")

    @override
    def related_services(self) -> set[str]:
        return {self.name, *(target.service or self.name for target in self._destinations())}

    @override
    def linked_names(self) -> Iterator[tuple[str, str]]:
        for target in self._destinations():
            yield "Service", target.service
            yield "Namespace", target.namespace

    def _destinations(self) -> list[ServiceRouteDestination]:
        return [route.destination for route in self.routes or () if route.destination]


def _normal_route(route: ServiceRoute) -> ServiceRoute:
    """Puts the methods in upper case. Consul 1.8 also adds a namespace, which Terraform sees as drift."""
    http = route.match.http if route.match is not None else None
    if route.match is None or http is None or not http.methods:
        return route
    http = replace(http, methods=[method.upper() for method in http.methods])
    return replace(route, match=replace(route.match, http=http))


def _match_problems(route: str, http: ServiceRouteHTTPMatch) -> Iterator[str]:
    for name, path in (("PathExact", http.path_exact), ("PathPrefix", http.path_prefix)):
        if path and not path.startswith("/"):
            yield f"{route} {name} doesn't start with '/': {quote(path)}"
    if sum(map(bool, (http.path_exact, http.path_prefix, http.path_regex))) > 1:
        yield f"{route} should only contain at most one of PathExact, PathPrefix, or PathRegex"
    for at, header in enumerate(http.header or ()):
        if not header.name:
            yield f"{route} Header[{at}] missing required Name field"
        parts = (header.present, header.exact, header.regex, header.prefix, header.suffix)
        if sum(map(bool, parts)) != 1:
            yield (
                f"{route} Header[{at}] should only contain one of Present, Exact, Prefix, "
                "Suffix, or Regex"
            )
    for at, param in enumerate(http.query_param or ()):
        if not param.name:
            yield f"{route} QueryParam[{at}] missing required Name field"
        if sum(map(bool, (param.present, param.exact, param.regex))) != 1:
            yield f"{route} QueryParam[{at}] should only contain one of Present, Exact, or Regex"
    seen: set[str] = set()
    for method in http.methods or ():
        if method in seen:
            yield f"{route} Methods contains {quote(method)} more than once"
        seen.add(method)
