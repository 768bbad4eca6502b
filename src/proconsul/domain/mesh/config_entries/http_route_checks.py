"""Validates the rules of an `http-route`.

Consul's messages are kept. The further checks refuse what Envoy would reject, together with all other routes
of the port, and what could have no effect. Each function yields messages, in which `where` names the part.
"""

import re
from collections.abc import Iterator
from typing import TYPE_CHECKING

from proconsul.domain.mesh.config_entries.headers import HTTPHeaderModifiers
from proconsul.domain.mesh.config_entries.match_checks import (
    MATCHED_HEADER,
    METHODS,
    jwt_problems,
    name_problems,
    regex_problems,
    string_problems,
)
from proconsul.domain.mesh.config_entries.service_router import RETRY_CONDITIONS
from proconsul.util.goquote import go_quote as quote

if TYPE_CHECKING:
    from proconsul.domain.mesh.config_entries.http_route import (
        HTTPFilters,
        HTTPMatch,
        HTTPPathMatch,
        HTTPRouteConfigEntry,
        HTTPRouteRule,
        HTTPService,
        HTTPValueMatch,
        RetryFilter,
    )

ENVOY_ROUTES_MAX = 10_000
"""Envoy gets each match once for each host name."""
WEIGHT_MAX = 1_000_000
"""The Gateway API's limit."""
SERVICES_MAX = 256
"""For one rule. The sum of its weights must fit into 32 bits."""
HEADER_CHANGES_MAX = 256
"""For one list of filters. Envoy takes 1,000, including those of the service and its router."""
_TIMEOUT_NS_MIN = 10**6
"""Envoy rounds down to milliseconds, and takes 0 for no limit."""
_TIMEOUT_NS_MAX = 8760 * 3600 * 10**9
_STATUS_CODES = range(100, 600)
_HEADER_MATCHES = ("present", "exact", "prefix", "suffix", "regex")
_QUERY_MATCHES = ("present", "exact", "regex")
_NOT_IN_NORMAL_PATH = r"[ ?#\\]|//|/\.\.?(/|$)|%2[fF]|%5[cC]"


def size_problems(route: HTTPRouteConfigEntry) -> Iterator[str]:
    """Checks how many of Envoy's routes an entry becomes."""
    matches = sum(len(rule.matches or ()) or 1 for rule in route.rules or ())
    if matches * (len(route.hostnames or ()) or 1) > ENVOY_ROUTES_MAX:
        yield f"the number of Matches times that of Hostnames must be at most {ENVOY_ROUTES_MAX}"


def rule_problems(where: str, rule: HTTPRouteRule) -> Iterator[str]:
    """Checks a normalised rule."""
    yield from _filter_problems(where, rule)
    for at, match in enumerate(rule.matches or ()):
        yield from _match_problems(f"{where}, Match[{at}]", match)
    services = rule.services or []
    if len(services) > SERVICES_MAX:
        yield f"{where}, at most {SERVICES_MAX} Services are allowed"
    for at, service in enumerate(services):
        yield from _service_problems(f"{where}, Service[{at}]", service)


def _service_problems(where: str, service: HTTPService) -> Iterator[str]:
    yield from name_problems(f"{where}, Name", service.name)
    if not 0 <= service.weight <= WEIGHT_MAX:
        yield f"{where}, Weight must be between 0 and {WEIGHT_MAX}"
    filters = service.filters
    if filters.retry_filter or filters.timeout_filter or filters.jwt:
        yield f"{where}, RetryFilter, TimeoutFilter and JWT apply to a whole rule: move them to its Filters"
    if filters.ext_authz:
        yield f"{where}, ExtAuthz applies to a whole rule: move it to its Filters"
    if service.limits:
        yield from (f"{where}, Limits, {problem}" for problem in service.limits.problems())
    yield from _filter_problems(where, service)


def _match_problems(where: str, match: HTTPMatch) -> Iterator[str]:
    if match.method and match.method not in METHODS:
        yield f"{where}, Method contains an invalid method {quote(match.method)}: use {', '.join(METHODS)}"
    for at, parameter in enumerate(match.query or ()):
        yield from _value_problems(f"{where}, Query[{at}]", parameter, _QUERY_MATCHES)
        if parameter.invert:
            yield f"{where}, Query[{at}], Invert applies only to Headers: add a rule for the other values"
    for at, header in enumerate(match.headers or ()):
        yield from _value_problems(f"{where}, Headers[{at}]", header, _HEADER_MATCHES)
        if not MATCHED_HEADER.fullmatch(header.name):
            yield f"{where}, Headers[{at}], {quote(header.name)} is not the name of an HTTP header"
    yield from _path_problems(f"{where}, Path", match.path)


def _value_problems(where: str, match: HTTPValueMatch, types: tuple[str, ...]) -> Iterator[str]:
    if not match.name:
        yield f"{where}, missing required Name field"
    yield from string_problems(f"{where}, Name", match.name)
    yield from _pattern_problems(where, match, types)
    if match.match == "present" and match.value:
        yield f"{where}, the match type present compares no Value: remove it, or use exact"


def _path_problems(where: str, path: HTTPPathMatch) -> Iterator[str]:
    is_literal = path.match in ("exact", "prefix")
    if is_literal and not path.value.startswith("/"):
        yield f"{where}, {path.match} type match doesn't start with '/': {quote(path.value)}"
    yield from _pattern_problems(where, path, ("exact", "prefix", "regex"))
    if is_literal and (found := re.search(_NOT_IN_NORMAL_PATH, path.value)):
        yield f"{where}, no request can match such a path unambiguously, so remove {quote(found[0])}"


def _pattern_problems(
    where: str, pattern: HTTPValueMatch | HTTPPathMatch, types: tuple[str, ...]
) -> Iterator[str]:
    if pattern.match not in types:
        yield f"{where}, match type should be one of {', '.join(types[:-1])}, or {types[-1]}"
    if not pattern.value and pattern.match not in ("present", "exact"):
        yield f"{where}, the match type {pattern.match} needs a Value"
    check = regex_problems if pattern.match == "regex" else string_problems
    yield from check(f"{where}, Value", pattern.value)


def _filter_problems(where: str, owner: HTTPRouteRule | HTTPService) -> Iterator[str]:
    yield from _request_problems(f"{where}, HTTPFilters", owner.filters)
    if response := owner.response_filters:
        yield from _header_problems(f"{where}, ResponseFilters", response.headers or [])


def _request_problems(where: str, filters: HTTPFilters) -> Iterator[str]:
    yield from _header_problems(where, filters.headers or [])
    if filters.url_rewrite and (path := filters.url_rewrite.path):
        yield from string_problems(f"{where}, URLRewrite, Path", path)
        if not (path.isascii() and re.fullmatch(r"/[^ ?#\\]*", path)):
            yield f"{where}, URLRewrite, Path must start with '/', be percent-encoded, and have no query"
    if filters.retry_filter:
        yield from _retry_problems(f"{where}, RetryFilter", filters.retry_filter)
    if timeouts := filters.timeout_filter:
        for timeout_ns in filter(None, (timeouts.request_timeout_ns, timeouts.idle_timeout_ns)):
            if not _TIMEOUT_NS_MIN <= timeout_ns <= _TIMEOUT_NS_MAX:
                yield f'{where}, TimeoutFilter, a timeout must be between "1ms" and "8760h"'
    yield from jwt_problems(f"{where}, JWT", filters.jwt or None)
    if filters.ext_authz:
        yield from (f"{where}, {problem}" for problem in filters.ext_authz.problems())


def _retry_problems(where: str, retry: RetryFilter) -> Iterator[str]:
    for condition in retry.retry_on or ():
        if condition not in RETRY_CONDITIONS:
            yield f"{where}, invalid retry condition {quote(condition)}: use {', '.join(RETRY_CONDITIONS)}"
    if any(code not in _STATUS_CODES for code in retry.retry_on_status_codes or ()):
        yield f"{where}, RetryOnStatusCodes must be between 100 and 599"


def _header_problems(where: str, filters: list[HTTPHeaderModifiers]) -> Iterator[str]:
    if sum(len(row.add or ()) + len(row.set or ()) for row in filters) > HEADER_CHANGES_MAX:
        yield f"{where}, at most {HEADER_CHANGES_MAX} headers can be added or set"
    for at, row in enumerate(filters):
        yield from (f"{where}, Headers[{at}], {problem}" for problem in row.problems())
