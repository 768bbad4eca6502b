"""The HTTP API. tests/interop/test_documented_api.py sends each example, and checks what is said of it."""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import cache
from pkgutil import resolve_name
from typing import NamedTuple

import msgspec

from proconsul.interfaces.console.files import console_routes
from proconsul.interfaces.http import unsupported
from proconsul.interfaces.http.routes import ANY, routes
from scripts.references import markdown as md
from scripts.references.structs import FieldTables

FOLDER = "interfaces/http/reference"
FEATURES = {
    "dc": "[`dc`](http-api.md#other-datacenters)",
    "blocking": "[blocking](http-api.md#blocking-queries)",
    "consistency": "[consistency modes](http-api.md#consistency)",
    "cached": "[`cached`](http-api.md#the-agents-cache)",
    "filter": "[`filter`](http-api.md#filters)",
}
SHARED_PARAMS = {
    "passing": "Only instances whose checks all pass",
    "tag": "Only instances with this tag. It may be repeated",
    "near": "Sorts by the estimated round trip from this node. `_agent` is the agent's own",
    "peer": "Reads what this peer exports. It needs `service:write` on any service, or read on all names",
    "node-meta": "Only nodes with this `key:value` in their metadata. It may be repeated",
    "merge-central-config": "Merges `proxy-defaults` and `service-defaults` into proxies",
    "source": "Required: the calling service",
    "destination": "Required: the called service",
    "relay-factor": "Each agent also sends its response through this many others, from 0 to 5",
}
_EXAMPLES = {
    "check": "service:web-2",
    "dc": "dc1",
    "event": "deploy",
    "gateway": "ingress",
    "instance": "web-2",
    "key": "app/color",
    "kind": "service-defaults",
    "member": "app2",
    "peer": "acme",
    "method": "ci",
    "name": "web",
    "node": "app1",
    "path": "api/v1/query",
    "profile": "goroutine",
    "query": "nearest",
    "secondary": "dc2",
    "service": "web",
    "state": "any",
    "template": "builtin/service",
    "use": "dns",
}
"""The values of placeholders in examples. Others become variables of the shell."""


class Operation(msgspec.Struct, forbid_unknown_fields=True):
    """One method of one path. Its table is named like `GET /v1/kv/:key`."""

    method: str
    path: str
    does: str
    """The purpose and the response. The first sentence is also in the index."""
    needs: list[str] | None = None
    """The permissions without which the example is denied, such as `key:read on the key`."""
    filtered: list[str] = []
    """The permissions without which the response lacks the subject of the first one."""
    also: str = ""
    """How other requests than the example differ in their permissions. It is not tested."""
    supports: str = ""
    """Keys of `FEATURES` and `SHARED_PARAMS`, separated by spaces."""
    params: dict[str, str] = {}
    body: str = ""
    """The struct of the body, as `module:Class`."""
    query: str = ""
    """The query string of the example."""
    send: str = ""
    """The body of the example."""

    def __post_init__(self) -> None:
        if self.needs is None and not self.filtered:
            raise md.DescriptionError(f"{self.name} must have `needs`, if only an empty list")

    @property
    def name(self) -> str:
        return f"{self.method} {self.path}"

    @property
    def target(self) -> str:
        """The path and the query of the example."""
        path = re.sub(r":(\w+)", lambda at: _EXAMPLES.get(at[1], f"${at[1].upper()}"), self.path)
        return f"{path}?{self.query}" if self.query else path


class Area(NamedTuple):
    """The operations of one page."""

    page: str
    title: str
    intro: str
    operations: list[Operation]


@cache
def areas() -> list[Area]:
    """Returns all described operations. Raises `DescriptionError` unless they are those of the agent."""
    found = [_area(path.stem) for path in sorted((md.SOURCE / FOLDER).glob("*.toml"))]
    described = {
        operation.name.partition(":")[0] for area in found for operation in area.operations
    }
    served = set()
    for pattern, route in (
        routes() | {own.pattern: own for own in console_routes("/ui/", "")}
    ).items():
        if pattern not in ("/ui/", *unsupported.handlers()):
            names = {f"{method} {pattern}" for method in route.methods}
            served |= (names & described or names) if route.methods == ANY else names
    md.require_described(served, described, FOLDER)
    return found


def _area(stem: str) -> Area:
    tables = dict(md.read(f"{FOLDER}/{stem}.toml"))
    area = Area(f"http-{stem}", tables.pop("title"), tables.pop("intro"), [])
    for name, keys in tables.items():
        method, path = name.split()
        area.operations.append(msgspec.convert(keys | {"method": method, "path": path}, Operation))
    return area


def _permissions(needs: list[str], filtered: list[str]) -> str:
    parts = [md.permissions(needs)] if needs or not filtered else []
    return "; ".join(parts + [f"filtered by {md.permissions(filtered)}"] * bool(filtered))


def _curl(operation: Operation) -> str:
    method = "" if operation.method == "GET" else f" -X {operation.method}"
    line = f'curl{method} -H "X-Consul-Token: $TOKEN" "localhost:8500{operation.target}"'
    body = re.sub(r"\$[A-Z_]+", "'\"\\g<0>\"'", operation.send)
    return md.fenced("sh", f"{line} \\\n  --data-binary '{body}'" if body else line)


def render_area(area: Area) -> Iterator[str]:
    """Yields the blocks of one page of routes."""
    tables = FieldTables(opaque_blocks=True)
    yield f"# HTTP API: {area.title}"
    yield f"{area.intro} [HTTP API](http-api.md) explains what all routes have in common."
    for operation in area.operations:
        words = operation.supports.split()
        needed = _permissions(operation.needs or [], operation.filtered)
        features = ", ".join(FEATURES[word] for word in words if word in FEATURES)
        params = {word: SHARED_PARAMS[word] for word in words if word not in FEATURES}
        yield f"## {operation.name}"
        yield operation.does
        yield f"**ACL:** {needed}. {operation.also}".strip()
        yield features and f"**Supports:** {features}."
        yield _curl(operation)
        rows = ((md.code(name), meaning) for name, meaning in (params | operation.params).items())
        yield md.table(("Parameter", "Meaning"), rows)
        if not operation.body:
            continue
        struct = resolve_name(f"proconsul.{operation.body}")
        if struct in tables.anchors:
            yield f"The body has [the same fields as for a new one]({tables.anchors[struct]})."
        else:
            tables.anchors[struct] = md.anchor(operation.name)
            yield from tables.render(struct, "Body: ")


def _index_row(page: str, operation: Operation) -> tuple[str, str, str]:
    needs, filtered = (
        list(dict.fromkeys(permission.split()[0] for permission in permissions))
        for permissions in (operation.needs or [], operation.filtered)
    )
    return (
        f"[`{operation.name}`]({page}.md{md.anchor(operation.name)})",
        operation.does.partition(". ")[0].removesuffix("."),
        _permissions(needs, filtered) + " †" * bool(operation.also),
    )


def render_index() -> Iterator[str]:
    """Yields the tables of all routes."""
    yield "## All routes"
    yield "† marks routes whose permissions depend on the request. Their sections have the details."
    for area in areas():
        yield f"### {area.title}"
        rows = (_index_row(area.page, operation) for operation in area.operations)
        yield md.table(("Route", "Purpose", "ACL"), rows)
    yield "### Unsupported routes"
    yield "Their lists are empty. Other requests get 404 or 501, with the reason."
    refused = sorted(unsupported.handlers().items())
    yield md.table(("Path", "Reason"), ((md.code(path), why.args[-1]) for path, why in refused))
