"""Every declared field of a service passes through every path of a running agent.

The values are generated from the declarations, so a new field is tested without a change here.
"""

import json
import signal
import sys
from collections.abc import Iterator
from typing import Any, get_args, get_origin
from urllib.parse import urlencode

import pytest
from msgspec import Struct

from proconsul.domain.base import non_optional
from proconsul.domain.catalog.types import NodeService
from proconsul.domain.fields import Field, Tag, untagged
from tests.interop.agent_support import OURS, AgentProcess, Agents, ready, until

pytestmark = [
    pytest.mark.skipif(sys.platform != "linux", reason="uses 127.0.0.0/8"),
    pytest.mark.ci,
]

CONSTRAINED = {
    "kind": "connect-proxy", "destination_type": "service", "mode": "local", "protocol": "http",
    "path": "/path", "local_bind_address": "127.0.0.1", "destination_namespace": "default",
    "destination_partition": "default", "type": "file",
}  # fmt: skip
"""Values for the fields that validation restricts."""
EXCLUSIVE = {"local_bind_socket_path", "local_bind_socket_mode", "json_format", "destination_peer"}
"""These cannot be set together with `local_bind_port`, `text_format` and `datacenter`."""
FIELDS = [
    field for field in untagged(NodeService, Tag.NO_CONFIG) if field.name not in ("id", "connect")
]
"""These two identify the services and define the sidecars below."""
ON_AGENT = ("file", "command", "http", "parent-sidecar-proxy")
each_field = pytest.mark.parametrize("field", FIELDS, ids=lambda field: field.name)


def sample(type_: Any, name: str, key: str = "encode_name") -> Any:
    """Returns a value that is not empty at any level. `key` selects the spelling of keys."""
    type_ = non_optional(type_)
    if get_origin(type_) in (list, dict):
        item = sample(get_args(type_)[-1], name, key)
        return [item] if get_origin(type_) is list else {"key": item}
    if isinstance(type_, type) and issubclass(type_, Struct):
        values = samples(untagged(type_, Tag.NO_CONFIG), key)
        if name == "proxy":  # its modes are not those of mesh gateways
            values["Mode" if "Mode" in values else "mode"] = "transparent"
        return values
    if type_ in (str, Any):
        return CONSTRAINED.get(name, name.replace("_", "-"))
    return True if type_ is bool else sum(name.encode())


def samples(fields: list[Field], key: str = "encode_name") -> dict[str, Any]:
    return {
        getattr(field, key): sample(field.type, field.name, key)
        for field in fields
        if field.name not in EXCLUSIVE
    }


BODY = samples(FIELDS)


def contains(actual: Any, expected: Any) -> bool:
    """Returns True if both are equal, apart from additional keys in `actual`."""
    if isinstance(expected, dict):
        return bool(actual) and all(contains(actual.get(key), expected[key]) for key in expected)
    if isinstance(expected, list):
        return bool(actual) and contains(actual[0], expected[0])
    return bool(actual == expected)


def has(service: dict[str, Any], field: Field, prefix: str = "") -> bool:
    return contains(service.get(prefix + field.encode_name), BODY[field.encode_name])


def in_catalog(agent: AgentProcess, name: str) -> Any:
    return until(lambda: agent.get(f"/v1/health/service/{name}")[0]["Service"])


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AgentProcess]:
    """A server that got the service by every path, restored a snapshot, and was restarted."""
    agents = Agents(tmp_path_factory.mktemp("fields"))
    in_file = samples(FIELDS, "config_name")
    try:
        agent = ready(agents.server(OURS, "vm", services=[in_file | {"name": "file"}]))
        path = agent.path / "service.json"
        path.write_text(json.dumps({"service": in_file | {"name": "command"}}))
        assert agent.cli(OURS, "services", "register", str(path))[::2] == (0, "")
        inherited = samples([field for field in FIELDS if Tag.SIDECAR_INHERITS in field.tags])
        for body in (
            BODY | {"Name": "http"},
            {"Name": "parent", "Connect": {"SidecarService": BODY}},
            inherited | {"Name": "heir", "Port": 1, "Connect": {"SidecarService": {}}},
        ):
            agent.put("/v1/agent/service/register", body)
        node = {"Node": "other", "Address": "10.0.0.1"}
        agent.put("/v1/catalog/register", node | {"Service": BODY | {"Service": "catalog"}})
        service = BODY | {"ID": "txn", "Service": "txn"}
        agent.put("/v1/txn", [{"Service": {"Verb": "set", "Node": "other", "Service": service}}])
        agent.put("/v1/snapshot", agent.request("GET", "/v1/snapshot")[2])
        agent.stop(signal.SIGTERM)
        yield ready(agent.start())
    finally:
        agents.close()


@each_field
def test_the_agent_shows_the_field(agent: AgentProcess, field: Field) -> None:
    for name in ON_AGENT:
        assert has(agent.get("/v1/agent/services")[name], field), name
        assert has(agent.get(f"/v1/agent/service/{name}"), field), name


@each_field
def test_the_catalog_shows_the_field(agent: AgentProcess, field: Field) -> None:
    for name in (*ON_AGENT, "catalog"):
        assert has(in_catalog(agent, name), field), name
        assert has(agent.get(f"/v1/catalog/service/{name}")[0], field, "Service"), name
    assert has(agent.get("/v1/catalog/node/other")["Services"]["catalog"], field)


@each_field
def test_transactions_and_sidecars_follow_the_tags(agent: AgentProcess, field: Field) -> None:
    assert has(in_catalog(agent, "txn"), field) == (Tag.NO_TXN not in field.tags)
    if Tag.SIDECAR_INHERITS in field.tags:
        assert has(in_catalog(agent, "heir-sidecar-proxy"), field)


@each_field
def test_a_filter_selects_by_the_field(agent: AgentProcess, field: Field) -> None:
    selector = field.encode_name
    value = BODY[field.encode_name]
    if field.name == "ports":
        value = value[0]
    while isinstance(value, dict):
        key, value = next(iter(value.items()))
        selector += f".{key}"
    condition = (
        f"contains {json.dumps(value[0])}" if isinstance(value, list) else f"== {json.dumps(value)}"
    )
    for path, prefix in (("health", "Service."), ("catalog", "Service")):
        query = urlencode({"filter": f"{prefix}{selector} {condition}"})
        assert agent.get(f"/v1/{path}/service/catalog?{query}")
        assert not agent.get(f"/v1/{path}/service/consul?{query}")


@each_field
def test_a_change_of_the_field_alone_reaches_the_catalog(agent: AgentProcess, field: Field) -> None:
    body = {"Name": f"changed-{field.encode_name}", "Port": 1}
    if field.name == "ports":
        body["Port"] = BODY["Port"]
    if field.name in ("kind", "proxy"):
        body |= {"Kind": "connect-proxy", "Proxy": {"DestinationServiceName": "web"}}
    agent.put("/v1/agent/service/register", body)
    in_catalog(agent, body["Name"])
    agent.put("/v1/agent/service/register", body | samples([field]))
    until(lambda: has(in_catalog(agent, body["Name"]), field))


def test_a_watch_shows_all_fields(agent: AgentProcess) -> None:
    _, output, _ = agent.cli(OURS, "watch", "-type=service", "-service=catalog")
    assert contains(json.loads(output)[0]["Service"], BODY)
