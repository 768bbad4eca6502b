"""Evaluates Envoy's routes and RBAC permissions for one request, which is a dict of its headers."""

from collections.abc import Iterable, Mapping
from typing import Any

import re2

from tests.support.simulation import envoy_rules

type Headers = Mapping[str, str]


def request(path: str = "/", method: str = "GET", host: str = "a.test") -> dict[str, str]:
    return {":path": path, ":method": method, ":authority": host, "host": host}


def parse_request(head: bytes) -> dict[str, str]:
    """Returns the request of an HTTP/1 request line."""
    method, path, *_ = head.decode().split()
    return request(path, method)


def matches(matcher: Any, text: str) -> bool:
    if matcher.HasField("safe_regex"):
        return re2.fullmatch(matcher.safe_regex.regex, text) is not None
    return envoy_rules.matches(matcher, text)


def has_headers(conditions: Iterable[Any], headers: Headers) -> bool:
    def holds(condition: Any) -> bool:
        value = headers.get(condition.name.lower())
        if condition.present_match:
            return (value is not None) != condition.invert_match
        if condition.treat_missing_header_as_empty:
            value = value or ""
        return (
            value is not None and matches(condition.string_match, value) != condition.invert_match
        )

    return all(map(holds, conditions))


def meets_rules(rules: Any, headers: Headers) -> bool:
    """Returns True if any permission applies, whatever the action and the principals are."""
    return any(
        _meets(row, headers) for policy in rules.policies.values() for row in policy.permissions
    )


def passes_filters(manager: Any, host: Any, caller: str, headers: Headers) -> bool:
    """Evaluates the HTTP filters for a caller's SPIFFE ID. A virtual host may replace their rules."""
    for entry in manager.http_filters[:-1]:  # The last one is the router.
        if not entry.name.endswith(".rbac"):
            raise NotImplementedError(f"the model of Envoy has no filter {entry.name}")
        rules = envoy_rules.settings(entry).rules
        if entry.name in host.typed_per_filter_config:
            own = host.typed_per_filter_config[entry.name]
            rules = envoy_rules.decode(own.type_url, own.value).rbac.rules
        is_listed = any(
            envoy_rules.has_principal(policy, caller)
            and any(_meets(row, headers) for row in policy.permissions)
            for policy in rules.policies.values()
        )
        if is_listed != (rules.action == rules.ALLOW):
            return False
    return True


def _meets(permission: Any, headers: Headers) -> bool:
    match permission.WhichOneof("rule"):
        case "and_rules":
            return all(_meets(rule, headers) for rule in permission.and_rules.rules)
        case "or_rules":
            return any(_meets(rule, headers) for rule in permission.or_rules.rules)
        case "not_rule":
            return not _meets(permission.not_rule, headers)
        case "url_path":
            return matches(permission.url_path.path, headers[":path"].partition("?")[0])
        case "header":
            return has_headers([permission.header], headers)
        case _:
            assert permission.any
            return True


def select_route(host: Any, headers: Headers) -> Any:
    """Returns the first route of a virtual host that matches, or None."""
    path, _, query = headers[":path"].partition("?")
    first = dict(pair.partition("=")[::2] for pair in reversed(query.split("&")))
    for route in host.routes:
        match = route.match
        if match.HasField("safe_regex"):
            has_path = matches(match, path)
        else:
            has_path = path == match.path if match.path else path.startswith(match.prefix)
        has_query = all(
            row.name in first and (row.present_match or matches(row.string_match, first[row.name]))
            for row in match.query_parameters
        )
        if has_path and has_query and has_headers(match.headers, headers):
            return route
    return None


def removed_headers(host: Any, headers: Headers) -> set[str]:
    return {*host.request_headers_to_remove, *select_route(host, headers).request_headers_to_remove}
