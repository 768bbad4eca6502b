"""The routes, kinds and fields of Consul's Go client that our OpenAPI description lacks, and the reverse.

`go_gaps.toml` has the verdict on each. A field is named by our schema, as in `Upstream.DestinationPort`.
Only names are compared: not the types or values of fields, and not the parameters of routes.
"""

import re
import tomllib
from collections.abc import Iterable, Iterator
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

from tests.support.openapi import closed_description

type Schema = dict[str, Any]

FILLER = "x"
"""The Go program's value for each string, also for the keys of maps."""


class Gap(NamedTuple):
    """Something that the Go client has, and we lack."""

    name: str
    """`Schema.Field`, `kind NAME`, or a route such as `GET /v1/namespaces`."""
    is_sent: bool
    """False if the client only expects it in a response."""


@cache
def verdicts() -> dict[str, str]:
    """Returns the verdict for the name of each listed gap."""
    groups = tomllib.loads(Path(__file__).with_suffix(".toml").read_text())["gaps"]
    assert all(group["reason"] for group in groups)
    listed = [(name, group["verdict"]) for group in groups for name in group["names"]]
    assert len(dict(listed)) == len(listed), "a gap is listed twice"
    return dict(listed)


@cache
def dropped_fields() -> frozenset[str]:
    """Returns the listed fields of our requests that the Go client lacks."""
    groups = tomllib.loads(Path(__file__).with_suffix(".toml").read_text())["dropped"]
    assert all(group["reason"] for group in groups)
    return frozenset(name for group in groups for name in group["names"])


def dropped_by(calls: Iterable[dict[str, Any]]) -> set[str]:
    """Returns the writable fields of our requests that none of the Go program's calls has sent."""
    found: set[tuple[str, bool]] = set()
    for call in calls:
        if operation := _operation(call["Method"], call["Path"]):
            request = json_schema([operation.get("requestBody", {})])
            found.update(_writable_fields(call.get("Body"), request))
    return {name for name, _ in found if (name, True) not in found}


def _writable_fields(value: Any, schema: Schema) -> Iterator[tuple[str, bool]]:
    """Yields the fields of each schema that a body reaches, with True for those that it has."""
    if isinstance(value, list):
        for item in value:
            yield from _writable_fields(item, schema)
    if not isinstance(value, dict):
        return
    sent = {key.lower(): item for key, item in value.items()}
    for name, each in _objects(schema):
        if not name:
            yield from _writable_fields([*value.values()], each["additionalProperties"])
        elif kind_of(each) in (None, value.get("Kind")):
            for key, part in each["properties"].items():
                if not part.get("readOnly"):
                    yield f"{name}.{key}", key.lower() in sent
                    yield from _writable_fields(sent.get(key.lower()), part)


def gaps_in(call: dict[str, Any]) -> Iterator[Gap]:
    """Yields the gaps of one call that the Go program has printed."""
    operation = _operation(call["Method"], call["Path"])
    if operation is None:
        yield Gap(f"{call['Method']} {call['Path']}", is_sent=True)
        return
    request = json_schema([operation.get("requestBody", {})])
    yield from (Gap(name, True) for name in _missing(call.get("Body"), request, is_sent=True))
    switched = ({"content": each.get("x-returns", {})} for each in operation["parameters"])
    response = json_schema([*operation["responses"].values(), *switched])
    yield from (Gap(name, False) for name in _missing(call["Results"], response, is_sent=False))


def _operation(method: str, path: str) -> Schema | None:
    paths = closed_description()["paths"]
    matching = (
        paths[pattern].get(method.lower())
        for pattern in sorted(paths, key=lambda pattern: pattern.count("{"))
        if re.fullmatch(re.sub(r"{\w+}", "[^/]+", pattern), path)
    )
    return next(filter(None, matching), None)


def json_schema(bodies: Iterable[Schema]) -> Schema:
    """Returns a schema for the JSON of any of these requests or responses."""
    contents = (body.get("content", {}).get("application/json") for body in bodies)
    return {"anyOf": [content["schema"] for content in contents if content]}


def component(reference: Schema) -> tuple[str, Schema]:
    """Returns the name and the schema to which a `$ref` refers."""
    name = reference["$ref"].rpartition("/")[2]
    return name, closed_description()["components"]["schemas"][name]


def kind_of(schema: Schema) -> str | None:
    """Returns the kind if the schema is that of a config entry."""
    kinds = schema.get("properties", {}).get("Kind", {}).get("enum", ())
    return kinds[0] if len(kinds) == 1 else None


def _objects(schema: Schema) -> Iterator[tuple[str, Schema]]:
    """Yields the objects that a value or its items may be, with their names. A map has none."""
    if "$ref" in schema:
        yield component(schema)
    elif "anyOf" in schema:
        for member in schema["anyOf"]:
            yield from _objects(member)
    elif "items" in schema:
        yield from _objects(schema["items"])
    elif "additionalProperties" in schema:
        yield "", schema


def _missing(value: Any, schema: Schema, *, is_sent: bool) -> list[str]:
    """Ignores the nesting of lists, because the client unwraps some. Chooses the object that fits best."""
    if isinstance(value, list):
        return [name for item in value for name in _missing(item, schema, is_sent=is_sent)]
    if not isinstance(value, dict):
        return []
    objects = list(_objects(schema))
    if any(kind_of(each) for _, each in objects):
        objects = [(name, each) for name, each in objects if kind_of(each) == value["Kind"]]
        if not objects:
            return [f"kind {value['Kind']}"]
    found = (list(_missing_fields(value, *each, is_sent=is_sent)) for each in objects)
    return min(found, key=len, default=[])


def _missing_fields(
    value: dict[str, Any], name: str, schema: Schema, *, is_sent: bool
) -> Iterator[str]:
    if not name:
        yield from _missing([*value.values()], schema["additionalProperties"], is_sent=is_sent)
        return
    properties = {key.lower(): part for key, part in schema["properties"].items()}
    for key, item in value.items():
        part = properties.get(key.lower())
        if part is not None and not (is_sent and part.get("readOnly")):
            yield from _missing(item, part, is_sent=is_sent)
        elif key != FILLER:
            yield f"{name}.{key}"
