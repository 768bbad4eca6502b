"""`=false` never turns on a switch of a write. The cases come from the declarations of the routes."""

from typing import Any
from unittest.mock import AsyncMock

import pytest

from proconsul.client import calls
from proconsul.domain.errors import DomainError
from proconsul.interfaces.http.openapi.document import describe
from proconsul.interfaces.http.operation import PLACEHOLDER, PRESENCE, ApiOperation
from proconsul.interfaces.http.routes import OPERATIONS
from tests.support.http_requests import get, make, put, send_request

ON = ("", "=", "=1", "=t", "=T", "=true", "=True", "=TRUE", "=1&{name}")
OFF = ("=0", "=f", "=F", "=false", "=False", "=FALSE", "=%66alse", "=0&{name}=false")
INVALID = ("=no", "=off", "=yes", "=None", "=null", "=2", "=false+", "&{name}=0", "=0&{name}")

each_switch = pytest.mark.parametrize(
    ("operation", "name"),
    [
        pytest.param(operation, parameter.name, id=f"{operation.id}?{parameter.name}")
        for operation in OPERATIONS
        for parameter in operation.parameters
        if operation.method != "GET" and parameter.type is PRESENCE
    ],
)


async def effect(operation: ApiOperation, query: str) -> tuple[int, list[Any]]:
    """Returns the status, and all that the real handler has asked of the agent."""
    api, agent = make()
    requests = []

    def record(*args: object, **keywords: object) -> None:
        requests.append(([arg for arg in args if not hasattr(arg, "__anext__")], keywords))
        raise DomainError("recorded")

    agent.rpc = agent.snapshot = agent.guarded.add_service = AsyncMock(side_effect=record)
    required = {parameter.name for parameter in operation.parameters if parameter.is_required}
    others = [pair for pair in operation.example_query.split("&") if pair.split("=")[0] in required]
    target = f"{PLACEHOLDER.sub('a', operation.path)}?{'&'.join([*others, query])}"
    response = await send_request(api, operation.method, target, operation.example_body)
    return response.status, [*requests, *agent.calls]


@pytest.mark.ci
@each_switch
async def test_a_switch_is_on_or_off_as_its_value_says_or_is_refused(
    operation: ApiOperation, name: str
) -> None:
    off = await effect(operation, "")
    on = await effect(operation, name)
    assert on[1] != off[1]
    for values, expected in ((OFF, off), (ON, on), (INVALID, (400, []))):
        for value in values:
            assert await effect(operation, name + value.format(name=name)) == expected, value


def test_the_description_allows_false_only_where_it_is_obeyed() -> None:
    schemas = {
        method: parameter["schema"]
        for method, operation in describe()["paths"]["/v1/kv/{key}"].items()
        for parameter in operation["parameters"]
        if parameter.get("name") == "recurse"
    }
    assert schemas == {"delete": {"type": "boolean"}, "get": {"type": "boolean", "enum": [True]}}


async def test_wan_false_joins_the_lan() -> None:
    join = next(operation for operation in OPERATIONS if operation.id == "agent.join")
    assert await effect(join, "wan=false") == await effect(join, "") != await effect(join, "wan=1")


def test_a_read_takes_any_value_as_in_consul() -> None:
    api, _ = make()
    put(api, "/v1/kv/a", "1")
    assert get(api, "/v1/kv/a?raw=None").body == b"1"


def test_the_client_does_not_take_a_string_for_true() -> None:
    assert calls.kv.delete("a", recurse=False).query == {}
    with pytest.raises(TypeError, match="True or False"):
        calls.kv.delete("a", recurse="false")  # type: ignore[arg-type]
