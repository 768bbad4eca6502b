"""The HTTP API. tests/interop/test_documented_api.py sends each example, and checks what is said of it."""

import re
from collections.abc import Iterator
from typing import get_args

from proconsul.interfaces.http import unsupported
from proconsul.interfaces.http.operation import (
    PLACEHOLDER,
    ApiArea,
    ApiOperation,
    QueryParameter,
    Supports,
)
from proconsul.interfaces.http.routes import AREAS
from scripts.references import markdown as md
from scripts.references.structs import FieldTables

FEATURES = {
    Supports.DC: "[`dc`](http-api.md#other-datacenters)",
    Supports.BLOCKING: "[blocking](http-api.md#blocking-queries)",
    Supports.CONSISTENCY: "[consistency modes](http-api.md#consistency)",
    Supports.CACHED: "[`cached`](http-api.md#the-agents-cache)",
    Supports.FILTER: "[`filter`](http-api.md#filters)",
}
_EXAMPLES = {
    "check": "service:web-2",
    "datacenter": "dc1",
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


def example_target(operation: ApiOperation) -> str:
    """Returns the path and the query of an operation's example."""
    path = PLACEHOLDER.sub(lambda at: _EXAMPLES.get(at[1], f"${at[1].upper()}"), operation.path)
    return f"{path}?{operation.example_query}" if operation.example_query else path


def _parameter_row(parameter: QueryParameter) -> tuple[str, str]:
    meaning = parameter.meaning
    if parameter.is_required:
        meaning = f"Required: {meaning[0].lower()}{meaning[1:]}"
    return md.code(parameter.name), meaning


def _permissions(needs: list[str], filtered: list[str]) -> str:
    parts = [md.permissions(needs)] if needs or not filtered else []
    return "; ".join(parts + [f"filtered by {md.permissions(filtered)}"] * bool(filtered))


def _curl(operation: ApiOperation) -> str:
    method = "" if operation.method == "GET" else f" -X {operation.method}"
    line = f'curl{method} -H "X-Consul-Token: $TOKEN" "localhost:8500{example_target(operation)}"'
    body = re.sub(r"\$[A-Z_]+", "'\"\\g<0>\"'", operation.example_body)
    return md.fenced("sh", f"{line} \\\n  --data-binary '{body}'" if body else line)


def render_area(area: ApiArea) -> Iterator[str]:
    """Yields the blocks of one page of routes."""
    tables = FieldTables(opaque_blocks=True)
    described = md.read("domain/reference/bodies.toml")
    yield f"# HTTP API: {area.title}"
    yield f"{area.intro} [HTTP API](http-api.md) explains what all routes have in common."
    for operation in area.operations:
        needed = _permissions(operation.needs, operation.filtered_by)
        features = ", ".join(FEATURES[feature] for feature in operation.supports)
        yield f"## {operation.route}"
        yield operation.description
        yield f"**ACL:** {needed}. {operation.acl_note}".strip()
        yield features and f"**Supports:** {features}."
        yield _curl(operation)
        yield md.table(("Parameter", "Meaning"), map(_parameter_row, operation.parameters))
        struct, *_ = get_args(operation.body) or (operation.body,)
        if getattr(struct, "__name__", "") not in described:
            continue
        if struct in tables.anchors:
            yield f"The body has [the same fields as for a new one]({tables.anchors[struct]})."
        else:
            tables.anchors[struct] = md.anchor(operation.route)
            yield from tables.render(struct, "Body: ")


def _index_row(page: str, operation: ApiOperation) -> tuple[str, str, str]:
    needs, filtered = (
        list(dict.fromkeys(permission.split()[0] for permission in permissions))
        for permissions in (operation.needs, operation.filtered_by)
    )
    return (
        f"[`{operation.route}`]({page}.md{md.anchor(operation.route)})",
        operation.summary,
        _permissions(needs, filtered) + " †" * bool(operation.acl_note),
    )


def render_index() -> Iterator[str]:
    """Yields the tables of all routes."""
    yield "## All routes"
    yield "† marks routes whose permissions depend on the request. Their sections have the details."
    for area in AREAS:
        yield f"### {area.title}"
        rows = (_index_row(f"http-{area.name}", operation) for operation in area.operations)
        yield md.table(("Route", "Purpose", "ACL"), rows)
    yield "### Unsupported routes"
    yield "Their lists are empty. Other requests get 404 or 501, with the reason."
    refused = sorted(unsupported.handlers().items())
    yield md.table(("Path", "Reason"), ((md.code(path), why.args[-1]) for path, why in refused))
