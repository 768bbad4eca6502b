"""Each gap to Consul's Go client has the effect that `tests/support/go_gaps.toml` states."""

import json
import re
from collections.abc import Iterator
from functools import cache
from typing import Any

import pytest

from proconsul.interfaces.http.api import HttpApi
from proconsul.net.http import Response
from proconsul.util.unsupported import KINDS
from tests.support.blocking import run_blocking
from tests.support.go_gaps import FILLER, Schema, component, json_schema, kind_of, verdicts
from tests.support.http_fake_agent import FakeAgent
from tests.support.http_requests import make, send_request
from tests.support.openapi import closed_description

_FIELD = "<field>"
"""Marks the place in a body at which the field is inserted."""


def _bodies(schema: Schema, enclosing: tuple[str, ...] = ()) -> Iterator[tuple[str, Any]]:
    """Yields each component below a schema, with the smallest body that reaches it."""
    if "$ref" in schema:
        name, named = component(schema)
        if name in enclosing:
            return
        base = {"Kind": kind, "Name": "x"} if (kind := kind_of(named)) else {}
        yield name, base | {_FIELD: None}
        for key, part in named["properties"].items():
            if not part.get("readOnly"):
                for inner, body in _bodies(part, (*enclosing, name)):
                    yield inner, base | {key: body}
    for member in schema.get("anyOf", ()):
        yield from _bodies(member, enclosing)
    if "items" in schema:
        yield from ((name, [body]) for name, body in _bodies(schema["items"], enclosing))
    if values := schema.get("additionalProperties"):
        yield from ((name, {"*": body}) for name, body in _bodies(values, enclosing))


@cache
def _requests() -> dict[str, list[tuple[str, str]]]:
    """Returns by component: the route and the body for each place at which a request can have it."""
    found: dict[str, list[tuple[str, str]]] = {}
    for path, operations in closed_description()["paths"].items():
        for method, operation in operations.items():
            route = f"{method.upper()} {re.sub('{.*?}', FILLER, path)}"
            for name, body in _bodies(json_schema([operation.get("requestBody", {})])):
                found.setdefault(name, []).append((route, json.dumps(body)))
    return found


def _with_field(name: str, value: object) -> Iterator[tuple[str, str]]:
    owner, _, field = name.partition(".")
    for route, body in _requests()[owner]:
        yield route, body.replace(f'"{_FIELD}": null', json.dumps({field: value})[1:-1])


def _sample(schema: Schema) -> object:
    """Returns a value of the right type that asks for something, so that no error is about its type."""
    if "$ref" in schema:
        return {key: _sample(part) for key, part in component(schema)[1]["properties"].items()}
    if "anyOf" in schema:
        return _sample(schema["anyOf"][0])
    if "items" in schema:
        return [_sample(schema["items"])]
    samples = {"boolean": True, "integer": 1, "number": 1, "object": {"other": "other"}}
    return next(
        (value for type_, value in samples.items() if type_ in schema.get("type", "")), "other"
    )


def _send(api: HttpApi, route: str, body: str = "{}") -> Response:
    method, path = route.split()
    return run_blocking(send_request(api, method, path, body))


def _listed(verdict: str) -> list[str]:
    names = [name for name, given in verdicts().items() if given == verdict]
    assert names
    return names


@pytest.fixture
def served() -> tuple[HttpApi, FakeAgent]:
    return make(acl_enabled=True)


def test_there_are_no_other_verdicts() -> None:
    assert set(verdicts().values()) == {"refused", "ignored", "absent", "empty", "not found"}


def test_a_refused_field_or_kind_reaches_no_server(served: tuple[HttpApi, FakeAgent]) -> None:
    api, agent = served
    accepted = []
    for name in _listed("refused"):
        if kind := name.partition("kind ")[2]:
            response = _send(api, "PUT /v1/config", json.dumps({"Kind": kind, "Name": "x"}))
            assert KINDS[kind] in response.body.decode()
            continue
        owner, _, field = name.partition(".")
        read_only = component({"$ref": owner})[1]["properties"].get(field, {})
        for route, body in _with_field(name, _sample(read_only)):
            response = _send(api, route, body)
            if response.status < 400 or field not in response.body.decode():
                accepted.append((name, route, body, response.status, response.body))
    assert accepted == []
    assert agent.calls == []


def test_an_ignored_field_changes_nothing_in_the_request(served: tuple[HttpApi, FakeAgent]) -> None:
    api, agent = served
    for name in _listed("ignored"):
        agent.calls.clear()
        for with_value, without in zip(_with_field(name, 1), _with_field(name, None), strict=True):
            assert _send(api, *with_value).body == _send(api, *without).body, name
        assert agent.calls, name
        assert agent.calls[::2] == agent.calls[1::2], name


def test_a_missing_route_lists_nothing_or_names_its_feature(
    served: tuple[HttpApi, FakeAgent],
) -> None:
    api, _ = served
    for route in _listed("empty"):
        response = _send(api, route)
        assert (response.status, json.loads(response.body)) == (200, []), route
    for route in _listed("not found"):
        response = _send(api, route)
        assert response.status == 404, route
        assert re.search(b"Enterprise|because", response.body), route
