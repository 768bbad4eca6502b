"""A model of the Gateway API's rules for choosing a route, followed by a `service-router`.

It imports nothing of the product. It builds no table: for each request, it scores every match of every
route. It then changes the request, and lets the backend's router look at the result.
"""

import re
from copy import replace
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import Any

type Json = dict[str, Any]


@dataclass(frozen=True)
class ModelRequest:
    host: str
    method: str
    path: str
    headers: dict[str, str]
    query: dict[str, str]


def choose(
    listeners: list[Json], routes: list[Json], request: ModelRequest
) -> tuple[Json, Json] | None:
    """Returns the rule and the match that win, or None for status 404."""
    host = request.host.lower()
    accepting = [each for each in listeners if fnmatchcase(host, each["Hostname"] or "*")]
    if not accepting:
        return None
    listener = max(accepting, key=lambda each: _host_score(each["Hostname"]))
    scored = [
        (_host_score(hostname) + _match_score(match), rule, match)
        for route in sorted(routes, key=lambda each: (each["CreateIndex"], each["Name"]))
        if route["Parents"][0]["SectionName"] in ("", listener["Name"])
        for hostname in route["Hostnames"] or [listener["Hostname"]]
        if fnmatchcase(host, hostname or "*")
        for rule in route["Rules"]
        for match in rule["Matches"] or [{"Path": {"Match": "prefix", "Value": "/"}}]
        if _matches(match, request)
    ]
    # Of equal scores, `max` returns the first.
    return max(scored, key=lambda each: each[0])[1:] if scored else None


def _host_score(hostname: str) -> tuple[int, ...]:
    return (0 if "*" in hostname else len(hostname), len(hostname))


def _match_score(match: Json) -> tuple[int, ...]:
    kind = match["Path"]["Match"]
    value = match["Path"]["Value"]
    return (
        kind == "exact",
        len(value) if kind == "regex" else 0,
        len(_segments(value)) if kind == "prefix" else 0,
        bool(match.get("Method")),
        len(match.get("Headers") or ()),
        len(match.get("Query") or ()),
    )


def _segments(path: str) -> list[str]:
    return [segment for segment in path.split("/") if segment]


def _matches(match: Json, request: ModelRequest) -> bool:
    if match["Path"]["Match"] == "prefix":
        wanted = _segments(match["Path"]["Value"])
        has_path = _segments(request.path)[: len(wanted)] == wanted
    else:
        has_path = _holds(match["Path"], request.path)
    return (
        has_path
        and (match.get("Method") or request.method) == request.method
        and all(
            _holds(each, request.headers.get(each["Name"].lower()))
            for each in match.get("Headers") or ()
        )
        and all(_holds(each, request.query.get(each["Name"])) for each in match.get("Query") or ())
    )


def _holds(condition: Json, value: str | None) -> bool:
    wanted = condition["Value"]
    forms = {"exact": "{}", "prefix": "{}.*", "suffix": ".*{}", "present": ".*"}
    kind = condition["Match"]
    pattern = wanted if kind == "regex" else forms[kind].format(re.escape(wanted))
    is_met = value is not None and bool(re.fullmatch(pattern, value))
    return is_met != condition.get("Invert", False)


def apply_filters(rule: Json, match: Json, request: ModelRequest) -> ModelRequest:
    """Returns the request as the rule passes it on."""
    headers = dict(request.headers)
    for changes in rule["Filters"]["Headers"]:
        for name in changes.get("Remove", ()):
            headers.pop(name, None)
        headers |= changes.get("Set", {})
    path = request.path
    if rewrite := rule["Filters"].get("URLRewrite"):
        rest = path.split("/")[1 + len(_segments(match["Path"]["Value"])) :]
        path = "/" + "/".join(_segments(rewrite["Path"]) + rest)
    return replace(request, path=path, headers=headers)


def follow_router(router: Json, request: ModelRequest) -> tuple[str, str]:
    """Returns the service and the path after a `service-router`."""
    for route in router["Routes"]:
        http = route["Match"]["HTTP"]
        if "PathPrefix" in http:
            pattern = re.escape(http["PathPrefix"])
        else:
            pattern = f"(?:{http.get('PathRegex') or re.escape(http['PathExact'])})$"
        found = re.match(pattern, request.path, re.IGNORECASE if http["CaseInsensitive"] else 0)
        if found and all(_router_header_holds(header, request) for header in http["Header"]):
            start = route["Destination"]["PrefixRewrite"] or found[0]
            return route["Destination"]["Service"], start + request.path[found.end() :]
    return router["Name"], request.path


def _router_header_holds(header: Json, request: ModelRequest) -> bool:
    value = request.headers.get(header["Name"])
    if "Present" in header:
        return (value is not None) is not header["Invert"]
    return value is not None and (value == header["Exact"]) is not header["Invert"]
