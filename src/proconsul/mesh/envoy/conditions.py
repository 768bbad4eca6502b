"""Turns the HTTP conditions of an intention into RBAC conditions, however a caller spells a request.

A condition that restricts covers all spellings, and one that allows covers only its own.
"""

from collections.abc import Iterable, Iterator

from envoy.config.rbac.v3.rbac_pb2 import Permission
from envoy.extensions.filters.http.rbac.v3.rbac_pb2 import RBAC
from envoy.extensions.filters.network.http_connection_manager.v3.http_connection_manager_pb2 import (
    HttpFilter,
)

from proconsul.domain.mesh import spellings
from proconsul.domain.mesh.config_entries.intention_permissions import (
    IntentionHTTPHeaderPermission,
    IntentionHTTPPermission,
)
from proconsul.domain.mesh.edge.paths import literal_start
from proconsul.mesh.envoy.resources import pack
from proconsul.mesh.envoy.routes import header_matcher, method_matcher, string_matcher


def request_conditions(http: IntentionHTTPPermission, *, allows: bool) -> Iterator[Permission]:
    """Yields the conditions that a request has to meet for a permission to apply."""
    yield from _path_conditions(http, allows=allows)
    for header in http.header or ():
        # An exception from an allowance restricts, and one from a denial allows.
        condition = _header_condition(header, allows=allows != header.invert)
        # Envoy's own inversion would let a caller pass a denial by leaving the header out.
        yield Permission(not_rule=condition) if header.invert else condition
    if http.methods and allows:
        yield Permission(header=method_matcher(http.methods))
    elif http.methods:
        yield header_fits(":method", spellings.method_spellings(http.methods))


def _path_conditions(http: IntentionHTTPPermission, *, allows: bool) -> list[Permission]:
    path = string_matcher(exact=http.path_exact, prefix=http.path_prefix, regex=http.path_regex)
    if path is None:
        return []
    as_written = Permission(url_path={"path": path})
    if http.path_prefix == "/" or (allows and http.path_exact):
        return [as_written]
    if allows:
        prefix = http.path_prefix
        ambiguous = spellings.traversals(prefix) if prefix else spellings.UNRESOLVED_PATH
        return [as_written, Permission(not_rule=path_may_fit(ambiguous))]
    literal = http.path_exact or http.path_prefix or literal_start(http.path_regex)
    others = path_may_fit(spellings.path_spellings(literal, is_prefix=not http.path_exact))
    if http.path_regex:
        others = _all_of([path_may_fit(spellings.UNUSUAL_PATH), others])
    return [any_of([as_written, others])]


def _header_condition(header: IntentionHTTPHeaderPermission, *, allows: bool) -> Permission:
    literals = {
        "exact": header.exact,
        "prefix": header.prefix,
        "suffix": header.suffix,
        "contains": header.contains,
    }
    text = string_matcher(**literals, regex=header.regex)
    if text is not None:
        text.ignore_case = header.ignore_case
    as_written = Permission(header=header_matcher(header.name, text))
    name = header.name.lower()
    if text is not None and name in spellings.HOST_HEADERS:
        if allows:
            return as_written if header.exact else _unless(as_written, has_malformed_host())
        patterns = (spellings.host_spellings(*pair) for pair in literals.items() if pair[1])
        others = [has_malformed_host(), *(header_fits(":authority", each) for each in patterns)]
    elif text is not None and name == ":path":
        if allows:
            return _unless(as_written, path_may_fit(spellings.UNRESOLVED_PATH))
        others = [path_may_fit(spellings.UNRESOLVED_PATH)]
    else:
        twins = () if allows else spellings.header_twins(name)
        others = [Permission(header=header_matcher(twin, text)) for twin in twins]
    return any_of([as_written, *others])


def refusing_filter(name: str, conditions: Iterable[Permission]) -> HttpFilter:
    """Returns a filter that responds with 403 to the requests that meet any of the conditions."""
    settings = RBAC(rules={"action": "DENY"})
    policy = settings.rules.policies["ambiguous"]
    policy.principals.add(any=True)
    policy.permissions.extend(conditions)
    return HttpFilter(name=name, typed_config=pack(settings))


def has_malformed_host() -> Permission:
    """Matches a host that applications read differently, such as `shop.test:@evil.test`."""
    return Permission(not_rule=header_fits(":authority", spellings.VALID_HOST))


def header_fits(name: str, pattern: str) -> Permission:
    """Matches a request that has the header, with a value that fits a regular expression."""
    return Permission(header=header_matcher(name, string_matcher(regex=pattern)))


def path_may_fit(pattern: str) -> Permission:
    """Matches the paths that fit a regular expression, and those for which Envoy cannot evaluate one."""
    is_text = Permission(url_path={"path": string_matcher(regex=spellings.ANY_TEXT)})
    fits = Permission(url_path={"path": string_matcher(regex=pattern)})
    return any_of([fits, Permission(not_rule=is_text)])


def any_of(conditions: list[Permission]) -> Permission:
    """Matches if one of the conditions does. There must be at least one."""
    return conditions[0] if len(conditions) == 1 else Permission(or_rules={"rules": conditions})


def _all_of(conditions: Iterable[Permission]) -> Permission:
    return Permission(and_rules={"rules": conditions})


def _unless(condition: Permission, exception: Permission) -> Permission:
    return _all_of([condition, Permission(not_rule=exception)])
