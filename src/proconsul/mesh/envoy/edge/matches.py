"""Turns the match of an `http-route` into Envoy's matches, and combines it with a `service-router`.

A router must see the request as the gateway has changed it, but Envoy selects a route only once, before
any change. Each condition of the router is therefore translated into one for the original request.

`Invert` is a true negation. Envoy's own inversion needs the header to be present, so a caller could avoid a
protected rule by omitting it.
"""

import re
from collections.abc import Mapping

from envoy.config.route.v3.route_components_pb2 import HeaderMatcher, Route, RouteMatch
from envoy.type.matcher.v3.string_pb2 import StringMatcher

from proconsul.domain.golang.regexp import check_for_envoy
from proconsul.domain.mesh.config_entries.http_route import HTTPMatch, HTTPValueMatch
from proconsul.domain.mesh.edge.expressions import with_any_query
from proconsul.domain.mesh.edge.paths import PathSet, before_rewrite, traversals_of, value_matches
from proconsul.domain.mesh.edge.routers import TWO_EXPRESSIONS, VARIABLE_HEADER, has_variable
from proconsul.mesh.envoy.routes import header_matcher, string_matcher


def route_match(paths: PathSet, wanted: HTTPMatch) -> RouteMatch:
    """Returns the match for these paths, with the other conditions of `wanted`."""
    match = RouteMatch()
    _set_paths(match, paths)
    add_conditions(match, wanted)
    return match


def add_conditions(match: RouteMatch, wanted: HTTPMatch) -> None:
    """Adds the conditions for the method, the headers and the query."""
    if wanted.method:
        match.headers.append(header_matcher(":method", StringMatcher(exact=wanted.method)))
    for header in wanted.headers or ():
        name = ":authority" if header.name == "host" else header.name
        text = _value_matcher(header)
        condition = header_matcher(name, text, invert=bool(header.invert))
        # Otherwise a caller could avoid an inverted condition by leaving the header out.
        condition.treat_missing_header_as_empty = bool(header.invert) and text is not None
        match.headers.append(condition)
    for parameter in wanted.query or ():
        text = _value_matcher(parameter)
        present = None if text else True
        match.query_parameters.add(name=parameter.name, string_match=text, present_match=present)


def _value_matcher(condition: HTTPValueMatch) -> StringMatcher | None:
    if condition.match == "present":
        return None
    if condition.match in ("prefix", "suffix") or (condition.match == "regex" and condition.value):
        return string_matcher(**{condition.match: condition.value})
    return StringMatcher(exact=condition.value)


def settle_headers(match: RouteMatch, changed: Mapping[str, str | None]) -> bool:
    """Evaluates and removes a router's conditions for changed headers. Returns False if one fails.

    `changed` has the new values, and None for a removed header. Raises ValueError or `RegexpError`.
    """
    for header in list(match.headers):
        if (name := header.name.lower()) in changed:
            if not _header_matches(header, changed[name]):
                return False
            match.headers.remove(header)
    return True


def _header_matches(header: HeaderMatcher, value: str | None) -> bool:
    kind = header.string_match.WhichOneof("match_pattern")
    if kind is None:
        return (value is not None) != header.invert_match
    if value is None:
        return False  # as in Envoy, also for an inverted condition
    if has_variable(value):
        raise ValueError(VARIABLE_HEADER)
    text = header.string_match
    wanted = text.exact or text.prefix or text.suffix or text.safe_regex.regex
    is_match = value_matches(kind.removeprefix("safe_"), wanted, value.replace("%%", "%"))
    return is_match != header.invert_match


def restrict_paths(route: Route, outer: PathSet) -> bool:
    """Limits a route of a discovery chain to the gateway's paths, and gives it the rewrites of both.

    Returns False if they have no path in common. Raises ValueError or `RegexpError` if Envoy cannot
    express the combination.
    """
    inner = _paths_of(route)
    seen = outer.rewrite or outer.value
    if outer.kind == "regex" and not outer.rewrite:
        _require_both(route, outer, inner)
        _replace_start(route, inner)
        return True
    if (outer.kind != "prefix" or inner.kind == "prefix") and inner.contains(seen):
        _set_paths(route.match, outer)
        route.route.prefix_rewrite = inner.apply(seen) if inner.rewrite else outer.rewrite
        return True
    if outer.kind != "prefix" or (original := before_rewrite(inner, outer)) is None:
        return False
    if original.kind == "regex":
        check_for_envoy(original.value)
    _require_both(route, original, outer)
    _replace_start(route, original if inner.rewrite else outer)
    return True


def exclude_traversals(route: Route) -> None:
    """Leaves requests such as `/public/../admin` to later routes. Call it after `restrict_paths`."""
    paths = _paths_of(route)
    rewrite = paths.rewrite or route.route.regex_rewrite.substitution
    if pattern := traversals_of(PathSet(paths.kind, paths.value, rewrite)):
        condition = header_matcher(":path", string_matcher(regex=pattern), invert=True)
        route.match.headers.append(condition)


def _paths_of(route: Route) -> PathSet:
    match = route.match
    if match.HasField("safe_regex"):
        return PathSet("regex", match.safe_regex.regex)
    return PathSet(
        "exact" if match.path else "prefix",
        match.path or match.prefix,
        route.route.prefix_rewrite,
        ignores_case=match.HasField("case_sensitive"),
    )


def _set_paths(match: RouteMatch, paths: PathSet) -> None:
    match.ClearField("case_sensitive")
    if paths.ignores_case:
        match.case_sensitive.value = False
    if paths.kind == "regex":
        match.safe_regex.regex = paths.value
    elif paths.kind == "exact":
        match.path = paths.value
    else:
        match.prefix = paths.value


def _require_both(route: Route, paths: PathSet, other: PathSet) -> None:
    """A match has one path, so `other` is compared with the header `:path`, which has the query."""
    _set_paths(route.match, paths)
    if other.kind == "prefix":
        text = StringMatcher(prefix=other.value, ignore_case=other.ignores_case)
    elif other.kind == "exact":
        text = StringMatcher(safe_regex={"regex": _start_expression(other, r"(\?.*)?")})
    elif expression := with_any_query(other.value):
        text = StringMatcher(safe_regex={"regex": expression})
    else:
        raise ValueError(TWO_EXPRESSIONS)
    route.match.headers.append(header_matcher(":path", text))


def _replace_start(route: Route, literal: PathSet) -> None:
    route.route.prefix_rewrite = ""
    if literal.rewrite:
        route.route.regex_rewrite.pattern.regex = _start_expression(literal)
        route.route.regex_rewrite.substitution = literal.rewrite.replace("\\", r"\\")


def _start_expression(literal: PathSet, rest: str = "") -> str:
    expression = ("(?i)^" if literal.ignores_case else "^") + re.escape(literal.value) + rest
    check_for_envoy(expression)
    return expression
