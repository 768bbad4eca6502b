"""The config entry `http-route` (`agent/structs/config_entry_routes.go`, and `api/` for later fields)."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, field

from proconsul.compat.capabilities import Capability
from proconsul.domain.base import GoStruct, Int64, Uint64
from proconsul.domain.fields import Later, Tag
from proconsul.domain.mesh.config_entries.entry import ConfigEntry
from proconsul.domain.mesh.config_entries.headers import HTTPHeaderModifiers
from proconsul.domain.mesh.config_entries.intention_permissions import IntentionJWTRequirement
from proconsul.domain.mesh.config_entries.status import EntryStatus, ResourceReference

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


class HTTPMatch(GoStruct, frozen=True, gc=False):
    """A request must meet all of these conditions."""

    headers: list[HTTPValueMatch] | None = None
    method: str = ""
    path: HTTPPathMatch = HTTPPathMatch()
    query: list[HTTPValueMatch] | None = None


class URLRewrite(GoStruct, frozen=True, gc=False):
    """`path` replaces the part of the path that has matched."""

    path: str = ""


class RetryFilter(GoStruct, frozen=True, gc=False):
    """When the gateway repeats a request."""

    num_retries: Uint64 = 0
    retry_on: list[str] | None = None
    retry_on_status_codes: list[Uint64] | None = None
    retry_on_connect_failure: bool = False


class TimeoutFilter(GoStruct, frozen=True, gc=False):
    """How long a request may take in all, and without any bytes."""

    request_timeout_ns: Int64 = 0
    idle_timeout_ns: Int64 = 0


class HTTPFilters(GoStruct, frozen=True, gc=False):
    """What happens to a request on its way to the service."""

    headers: list[HTTPHeaderModifiers] | None = None
    url_rewrite: URLRewrite | None = field(default=None, name="URLRewrite")
    retry_filter: Annotated[Later[RetryFilter], Capability.EDGE] = UNSET
    timeout_filter: Annotated[Later[TimeoutFilter], Capability.EDGE] = UNSET
    jwt: Annotated[Later[IntentionJWTRequirement], Capability.EDGE] = field(
        default=UNSET, name="JWT"
    )


class HTTPResponseFilters(GoStruct, frozen=True, gc=False):
    """What happens to a response on its way back."""

    headers: list[HTTPHeaderModifiers] | None = None


class HTTPService(GoStruct, frozen=True, gc=False):
    """A backend of a rule. It gets its weight's share of the requests."""

    name: str = ""
    weight: Int64 = 0
    filters: HTTPFilters = HTTPFilters()
    response_filters: Annotated[Later[HTTPResponseFilters], Capability.EDGE] = UNSET


class HTTPRouteRule(GoStruct, frozen=True, gc=False):
    """Sends the requests that meet any of `matches` to `services`. Without matches, it takes all."""

    filters: HTTPFilters = HTTPFilters()
    response_filters: Annotated[Later[HTTPResponseFilters], Capability.EDGE] = UNSET
    matches: list[HTTPMatch] | None = None
    services: list[HTTPService] | None = None


class HTTPRouteConfigEntry(ConfigEntry, frozen=True, gc=False):
    """`http-route`: rules for the HTTP listeners that `parents` name."""

    KIND = HTTP_ROUTE
    NEEDS = Capability.SCHEMA_1_16

    parents: Annotated[list[ResourceReference] | None, Tag.KEEP_EMPTY] = None
    rules: Annotated[list[HTTPRouteRule] | None, Tag.KEEP_EMPTY] = None
    hostnames: Annotated[list[str] | None, Tag.KEEP_EMPTY] = None
    status: Annotated[EntryStatus, Tag.KEEP_EMPTY] = EntryStatus()
