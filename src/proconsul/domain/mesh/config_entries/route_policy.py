"""The config entry `route-policy`, which Consul does not have (docs/design/calls.md)."""

import re
from collections.abc import Iterator
from typing import override

from msgspec import field

from proconsul.compat.capabilities import Capability
from proconsul.domain.base import GoStruct
from proconsul.domain.codec.json_view import DurationString
from proconsul.domain.fields import Tag
from proconsul.domain.mesh.config_entries.entry import WILDCARD
from proconsul.domain.mesh.config_entries.headers import HEADER_NAME
from proconsul.domain.mesh.config_entries.service_router import Uint32
from proconsul.domain.mesh.config_entries.status import EdgeEntry
from proconsul.util.goquote import go_quote as quote

ROUTE_POLICY = "route-policy"
_SECOND_NS = 10**9
_INTERVAL_NS_MAX = 24 * 3600 * _SECOND_NS
_CORS_ITEMS_MAX = 64
_ORIGIN = r"[a-z][-+.a-z0-9]{0,31}://((\*\.)?[-_.a-z0-9]{1,253}|\[[:0-9a-f]{2,39}\])(:[0-9]{1,5})?"


class RouteCORS(GoStruct, frozen=True, gc=False):
    """Which other sites' scripts may call the route. The fields follow Gateway API's CORS filter."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    allow_origins: list[str] | None = None
    allow_methods: list[str] | None = None
    allow_headers: list[str] | None = None
    expose_headers: list[str] | None = None
    allow_credentials: bool = False
    max_age_ns: DurationString = 0

    def problems(self) -> Iterator[str]:
        """Yields what is wrong, beginning with the name of the field."""
        origins = self.allow_origins or []
        if not 0 < len(origins) <= _CORS_ITEMS_MAX:
            yield f"AllowOrigins must have between 1 and {_CORS_ITEMS_MAX} origins"
        for origin in origins:
            if origin != WILDCARD and not re.fullmatch(_ORIGIN, origin):
                yield (
                    f"AllowOrigins has {quote(origin[:64])}: write it in lower case and without a "
                    'path, like "https://example.com", "https://*.example.com" or "*"'
                )
        if self.allow_credentials and WILDCARD in origins:
            yield 'AllowCredentials with the origin "*" lets any site act as a user: list the origins'
        for key, names in (
            ("AllowMethods", self.allow_methods or []),
            ("AllowHeaders", self.allow_headers or []),
            ("ExposeHeaders", self.expose_headers or []),
        ):
            if len(names) > _CORS_ITEMS_MAX or not all(map(HEADER_NAME.fullmatch, names)):
                yield f"{key} must list at most {_CORS_ITEMS_MAX} names, without spaces or commas"
        if self.max_age_ns < 0 or self.max_age_ns % _SECOND_NS:
            yield 'MaxAge must be whole seconds, like "10m"'


class RouteRateLimit(GoStruct, frozen=True, gc=False):
    """Token buckets that hold this many requests, and refill evenly in one interval. 0 is no limit."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    requests: Uint32 = 0
    requests_per_client: Uint32 = 0
    interval_ns: DurationString = 0

    @property
    def interval_s(self) -> int:
        """The interval, or its default."""
        return self.interval_ns // _SECOND_NS or 1

    def problems(self) -> Iterator[str]:
        """Yields what is wrong, beginning with the name of the field."""
        if not (self.requests or self.requests_per_client):
            yield "Requests or RequestsPerClient is required"
        if 0 < self.requests <= self.requests_per_client:
            yield "RequestsPerClient must be less than Requests, which counts all clients"
        if not 0 <= self.interval_ns <= _INTERVAL_NS_MAX or self.interval_ns % _SECOND_NS:
            yield 'Interval must be whole seconds, from "1s" to "24h"'


class RoutePolicyConfigEntry(EdgeEntry, frozen=True, gc=False):
    """Adds CORS and a rate limit to all rules of the `http-route` with the same name."""

    KIND = ROUTE_POLICY
    NEEDS = Capability.EDGE

    cors: RouteCORS | None = field(default=None, name="CORS")
    rate_limit: RouteRateLimit | None = None

    @override
    def problems(self) -> Iterator[str]:
        if not self.name or self.name == WILDCARD:
            yield "Name must be the name of one http-route"
        yield from super().problems()
        for key, settings in (("CORS", self.cors), ("RateLimit", self.rate_limit)):
            for problem in settings.problems() if settings else ():
                yield f"{key}.{problem}"
