"""The config entry `http-route` (`agent/structs/config_entry_routes.go`, and `api/` for later fields)."""

from collections.abc import Iterator
from copy import replace
from typing import Annotated, Self, override

from msgspec import UNSET, field, structs

from proconsul.compat.capabilities import Capability
from proconsul.domain.base import GoStruct, Int64
from proconsul.domain.codec.json_view import View
from proconsul.domain.fields import Later, Tag, ToJson
from proconsul.domain.mesh.config_entries.api_gateway import (
    API_GATEWAY,
    LaterExtAuthz,
    parent_problems,
)
from proconsul.domain.mesh.config_entries.headers import HTTPHeaderModifiers
from proconsul.domain.mesh.config_entries.http_route_checks import rule_problems, size_problems
from proconsul.domain.mesh.config_entries.intention_permissions import (
    IntentionJWTRequirement,
    provider_names,
)
from proconsul.domain.mesh.config_entries.match_checks import (
    hostname_problems,
    name_problems,
)
from proconsul.domain.mesh.config_entries.service_router import Uint32
from proconsul.domain.mesh.config_entries.status import (
    ControlledEntry,
    ResourceReference,
    with_default_kind,
)
from proconsul.domain.mesh.config_entries.upstream_config import BackendLimits

HTTP_ROUTE = "http-route"


class HTTPPathMatch(GoStruct, frozen=True, gc=False):
    """`match` is "exact", "prefix" or "regex". A prefix matches whole segments."""

    match: str = ""
    value: str = ""


class HTTPValueMatch(GoStruct, frozen=True, gc=False):
    """`match` is "exact", "present" or "regex", and for a header also "prefix" or "suffix"."""

    match: str = ""
    name: str = ""
    value: str = ""
    invert: Annotated[Later[bool], Capability.MESH_SCHEMA_2_1, Capability.BEYOND_CONSUL_2_0] = UNSET
    """Only for headers. Unless `match` is "present", a missing header then counts as empty."""


class HTTPMatch(GoStruct, frozen=True, gc=False):
    """A request must meet all of these conditions."""

    headers: list[HTTPValueMatch] | None = None
    method: str = ""
    path: HTTPPathMatch = HTTPPathMatch()
    query: list[HTTPValueMatch] | None = None

    def normalize(self) -> Self:
        """Returns the match with its method in upper case, and with the prefix `/` if it has no path."""
        is_default = not self.path.match and self.path.value in ("", "/")
        path = HTTPPathMatch("prefix", "/") if is_default else self.path
        return structs.replace(self, method=self.method.upper(), path=path)


class URLRewrite(GoStruct, frozen=True, gc=False):
    """`path` replaces the part of the path that has matched."""

    path: str = ""


class RetryFilter(GoStruct, frozen=True, gc=False):
    """When the gateway repeats a request."""

    num_retries: Uint32 = 0
    retry_on: list[str] | None = None
    retry_on_status_codes: list[Uint32] | None = None
    retry_on_connect_failure: bool = False


class TimeoutFilter(GoStruct, frozen=True, gc=False):
    """How long a request may take in all, and without any bytes."""

    request_timeout_ns: Int64 = 0
    idle_timeout_ns: Int64 = 0


def _headers_view(filters: list[HTTPHeaderModifiers] | None) -> list[View] | None:
    """Unlike in routers, Consul's JSON has the empty fields here."""
    if filters is None:
        return None
    return [{"Add": row.add, "Remove": row.remove, "Set": row.set} for row in filters]


class HTTPFilters(GoStruct, frozen=True, gc=False):
    """What happens to a request on its way to the service."""

    headers: Annotated[list[HTTPHeaderModifiers] | None, ToJson(_headers_view)] = None
    url_rewrite: URLRewrite | None = field(default=None, name="URLRewrite")
    retry_filter: Annotated[Later[RetryFilter], Capability.SCHEMA_1_22] = UNSET
    timeout_filter: Annotated[Later[TimeoutFilter], Capability.SCHEMA_1_22] = UNSET
    jwt: Annotated[
        Later[IntentionJWTRequirement], Capability.SCHEMA_1_22, Capability.BEYOND_CONSUL_2_0
    ] = field(default=UNSET, name="JWT")
    ext_authz: LaterExtAuthz = UNSET


class HTTPResponseFilters(GoStruct, frozen=True, gc=False):
    """What happens to a response on its way back."""

    headers: Annotated[list[HTTPHeaderModifiers] | None, ToJson(_headers_view)] = None


class HTTPService(GoStruct, frozen=True, gc=False):
    """A backend of a rule. It gets its weight's share of the requests."""

    name: str = ""
    weight: Int64 = 1
    filters: HTTPFilters = HTTPFilters()
    response_filters: Annotated[Later[HTTPResponseFilters], Capability.SCHEMA_1_22] = UNSET
    limits: BackendLimits = UNSET


class HTTPRouteRule(GoStruct, frozen=True, gc=False):
    """Sends the requests that meet any of `matches` to `services`. Without matches, it takes all."""

    filters: HTTPFilters = HTTPFilters()
    response_filters: Annotated[Later[HTTPResponseFilters], Capability.SCHEMA_1_22] = UNSET
    matches: list[HTTPMatch] | None = None
    services: list[HTTPService] | None = None

    def authorization(self, default: bool | None = None) -> bool | None:
        """Returns True if the rule demands an authorizer, False if it skips all, and otherwise None.

        `default` is the gateway's setting. With None, requests are put to the authorizers that exist.
        """
        own = self.filters.ext_authz.enabled if self.filters.ext_authz else None
        return default if own is None else own

    def normalize(self) -> Self:
        """Gives the services equal weights if all have 0, which Go sends for an omitted weight."""
        services = self.services
        if services and not any(service.weight for service in services):
            services = [replace(service, weight=1) for service in services]
        matches = self.matches and [match.normalize() for match in self.matches]
        return structs.replace(self, matches=matches, services=services)


class HTTPRouteConfigEntry(ControlledEntry, frozen=True, gc=False):
    """`http-route`: rules for the HTTP listeners that `parents` name."""

    KIND = HTTP_ROUTE
    NEEDS = Capability.SCHEMA_1_16

    parents: Annotated[list[ResourceReference] | None, Tag.KEEP_EMPTY] = None
    rules: Annotated[list[HTTPRouteRule] | None, Tag.KEEP_EMPTY] = None
    hostnames: Annotated[list[str] | None, Tag.KEEP_EMPTY] = None

    @override
    def normalize(self) -> Self:
        return structs.replace(
            super().normalize(),
            parents=with_default_kind(self.parents, API_GATEWAY),
            rules=self.rules and [rule.normalize() for rule in self.rules],
        )

    @override
    def problems(self) -> Iterator[str]:
        yield from name_problems("Name", self.name)
        yield from size_problems(self)
        for host in self.hostnames or ():
            yield from hostname_problems(host)
        yield from parent_problems(self.parents or [])
        yield from super().problems()
        for at, rule in enumerate(self.rules or ()):
            yield from rule_problems(f"Rule[{at}]", rule.normalize())

    @override
    def jwt_providers(self) -> set[str]:
        return {
            name
            for rule in self.rules or ()
            for filters in (rule.filters, *(service.filters for service in rule.services or ()))
            for name in provider_names(filters.jwt)
        }
