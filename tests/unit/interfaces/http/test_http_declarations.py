"""The declared operations, and the routes and the OpenAPI description that follow from them."""

import json
import re
import subprocess
import sys
import threading
from copy import replace
from datetime import UTC, datetime
from enum import Enum
from pathlib import Path
from typing import Annotated, Any, Literal, get_args, get_origin

import jsonschema_rs
import pytest
from msgspec import Raw, Struct, defstruct

from proconsul.domain.base import ZERO_TIME, GoStruct, non_optional
from proconsul.domain.codec.json_view import json_view
from proconsul.domain.fields import declared_fields
from proconsul.domain.golang.json import to_json
from proconsul.domain.mesh.config_entries.entry import ConfigEntry
from proconsul.interfaces import http
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.dispatch import build_routes
from proconsul.interfaces.http.openapi import serving
from proconsul.interfaces.http.openapi.schemas import SchemaBuilder
from proconsul.interfaces.http.operation import PLACEHOLDER, ApiOperation, Deferred, Media
from proconsul.interfaces.http.routes import OPERATIONS
from proconsul.interfaces.http.routes.parameters import BY_FEATURE
from proconsul.net.http import Response
from tests.support.configs import runtime_config
from tests.support.http_fake_agent import FakeAgent
from tests.support.http_requests import make, send_request
from tests.support.openapi import closed_description, described, violations


def test_operations_have_unique_routes_and_ids_that_python_can_call() -> None:
    assert len({PLACEHOLDER.sub("", operation.route) for operation in OPERATIONS}) == len(
        OPERATIONS
    )
    assert len({operation.id for operation in OPERATIONS}) == len(OPERATIONS)
    assert all(re.fullmatch(r"[a-z_]+\.[a-z_]+", operation.id) for operation in OPERATIONS)


async def test_each_request_reaches_its_own_handler_with_the_parameters_of_its_path() -> None:
    def echoing(operation: ApiOperation) -> ApiOperation:
        return replace(
            operation, handler=lambda _, req: Response(200, f"{operation.id} {req.rest}".encode())
        )

    api = HttpApi(
        FakeAgent(), runtime_config(acl_enabled=True), build_routes(map(echoing, OPERATIONS))
    )
    for operation in OPERATIONS:
        response = await send_request(api, operation.method, operation.path)
        parameters = "/".join(f":{name}" for name in PLACEHOLDER.findall(operation.path))
        assert response.body.decode() == f"{operation.id} {parameters}"


@pytest.mark.parametrize(
    ("method", "path", "status", "allow"),
    [
        ("POST", "/v1/kv/a", 405, "OPTIONS,GET,PUT,DELETE"),
        ("OPTIONS", "/v1/operator/keyring", 200, "OPTIONS,GET,POST,PUT,DELETE"),
        ("POST", "/v1/acl/token/a/clone", 405, "OPTIONS,GET,PUT,DELETE"),
        ("POST", "/v1/query/a", 405, "GET,PUT,DELETE"),
        ("DELETE", "/v1/query/a/execute", 405, "GET"),
        ("OPTIONS", "/v1/query/a/explain", 200, "OPTIONS,GET"),
    ],
)
async def test_allow_has_the_form_of_consul(
    method: str, path: str, status: int, allow: str
) -> None:
    response = await send_request(make()[0], method, path)
    assert response.status == status
    assert f"Allow: {allow}\r\n".encode() in response.head


async def test_the_health_of_an_unknown_instance_is_text_if_text_is_requested() -> None:
    response = await send_request(make()[0], "GET", "/v1/agent/health/service/id/a%FF?format=text")
    assert (response.status, response.body) == (404, b"ServiceId a\xff not found")
    assert b"Content-Type: text/plain\r\n" in response.head


def test_handlers_read_only_declared_parameters() -> None:
    groups = [*BY_FEATURE.values(), *(operation.parameters for operation in OPERATIONS)]
    declared = {parameter.name for group in groups for parameter in group}
    source = "".join(path.read_text() for path in Path(http.__file__).parent.rglob("*.py"))
    read = set(re.findall(r'(?:req\.(?:first|has|params\.get)\(|\(req, )"([a-z_-]+)"', source))
    assert read - declared == {
        "pretty",
        "token",
        "seperator",
    }  # those of all routes, and an old spelling


@pytest.mark.ci
def test_components_are_valid_schemas_and_example_bodies_conform_to_them() -> None:
    jsonschema_rs.meta.validate({"$defs": closed_description()["components"]["schemas"]})
    for operation in OPERATIONS:
        for body in described(operation).get("requestBody", {}).get("content", {}).values():
            if "example" in body:
                assert violations(body["schema"], body["example"]) == [], operation.id


def sample(type_: Any, number: int, depth: int = 0) -> Any:
    """Returns a value with all fields, and an item in each collection. With 0, its scalars are empty."""
    type_ = non_optional(type_)
    origin = get_origin(type_)
    arguments = get_args(type_)
    if origin is Literal:
        return arguments[0]
    if origin is Annotated:
        return sample(arguments[0], number, depth)
    if origin is dict:
        return {sample(arguments[0], 1): sample(arguments[1], number, depth)}
    if origin is not None:
        return [sample(arguments[0], number, depth + 1)] if depth < 4 else []
    if issubclass(type_, Enum):
        return next(iter(type_))
    if issubclass(type_, Struct):
        values = {field.name: sample(field.type, number, depth) for field in declared_fields(type_)}
        return type_(**values | ({"kind": type_.KIND} if issubclass(type_, ConfigEntry) else {}))
    fixed = {Any: 1, Raw: ZERO_TIME, datetime: datetime(2030, 1, 1, tzinfo=UTC), str: "a" * number}
    return fixed[type_] if type_ in fixed else type_(number)


@pytest.mark.parametrize("number", [0, 1])
def test_the_json_of_every_struct_in_a_response_conforms_to_its_component(number: int) -> None:
    """Real agents show many of these fields only during a failure, or with a peer."""
    builder = SchemaBuilder()
    for operation in OPERATIONS:
        if not isinstance(operation.returns, Media | None):
            builder.schema(operation.returns)
    # Handlers assemble the shapes from the views of their parts.
    structs = {
        name: struct
        for name, struct in builder._structs.items()
        if ".shapes." not in struct.__module__
    }
    values = {name: sample(struct, number) for name, struct in structs.items()}
    views = {
        name: json_view(value) if isinstance(value, GoStruct) else value
        for name, value in values.items()
    }
    schema = {"properties": {name: builder.schema(struct) for name, struct in structs.items()}}
    assert not (found := violations(schema, json.loads(to_json(views)))), "\n".join(found)
    assert violations(schema, {"Node": {"Colour": "blue"}})


def test_two_structs_with_one_name_are_refused() -> None:
    with pytest.raises(TypeError, match="both named Twin"):
        SchemaBuilder().schema(defstruct("Twin", []) | defstruct("Twin", []))


async def test_the_description_is_built_once_and_not_on_the_event_loop(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    threads = []
    monkeypatch.setattr(
        serving, "describe", lambda: threads.append(threading.current_thread()) or {}
    )
    serving._encode.cache_clear()
    try:
        for query in ("", "?pretty", ""):
            response = await send_request(make()[0], "GET", f"/v1/openapi.json{query}")
            assert json.loads(response.body) == {}
    finally:
        serving._encode.cache_clear()
    assert len(threads) == 1
    assert threads[0] is not threading.current_thread()


@pytest.mark.ci
def test_building_the_routes_imports_no_deferred_module() -> None:
    code = "import sys, proconsul.interfaces.http.routes as all; all.routes(); print(*sys.modules)"
    loaded = set(subprocess.check_output([sys.executable, "-c", code], text=True).split())
    parts = [part for operation in OPERATIONS for part in (operation.handler, operation.returns)]
    assert "proconsul.interfaces.http.kv" in loaded
    assert not loaded & {part.module for part in parts if isinstance(part, Deferred)}


async def test_an_error_names_the_struct_of_consul_and_not_the_component() -> None:
    response = await send_request(
        make()[0], "PUT", "/v1/connect/ca/configuration", '{"Provider": 1}'
    )
    assert b"Go struct field CAConfiguration.Provider" in response.body
