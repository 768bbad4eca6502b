"""With `service:write` for `web` alone, nothing of `db` changes, whatever a request calls it."""

from collections.abc import Iterator
from typing import Any

import pytest

from proconsul.cli.main import main
from tests.interop.acl_support import MASTER, acl_ready, acls, call, call_json
from tests.interop.agent_support import OURS, AgentProcess, Agents, until

pytestmark = pytest.mark.ci

WEB = 'service "web" { policy = "write" } node_prefix "" { policy = "read" }'
DB = {"ID": "db-9", "Service": "db", "Port": 5432}
CHECK = {"Node": "far", "CheckID": "service:db-9", "Name": "up", "Status": "passing"}


def _txn(kind: str, verb: str, **fields: Any) -> tuple[str, list[Any]]:
    return "/v1/txn", [{kind: {"Verb": verb, **fields}}]


TAKEN = {"ID": "db-9", "Service": "web"}
OF_WEB = {**CHECK, "ServiceID": "web-1", "ServiceName": "web"}
PROXY = {
    "Service": "web",
    "Kind": "connect-proxy",
    "Port": 1,
    "Proxy": {"DestinationServiceName": "db"},
}
ATTEMPTS: tuple[tuple[str, Any], ...] = (
    _txn("Service", "delete", Node="far", Service=TAKEN),
    _txn("Service", "set", Node="far", Service=TAKEN),
    _txn("Service", "set", Node="far", Service=PROXY),
    _txn("Service", "set", Node="FAR", Service={**TAKEN, "ID": "DB-9"}),
    _txn("Check", "delete", Check=OF_WEB),
    _txn("Check", "set", Check=OF_WEB),
    _txn("Node", "delete", Node={"Node": "far"}),
    ("/v1/catalog/register", {"Node": "far", "SkipNodeUpdate": True, "Service": TAKEN}),
    ("/v1/catalog/register", {"Node": "far", "SkipNodeUpdate": True, "Check": OF_WEB}),
    ("/v1/catalog/deregister", {"Node": "far", "ServiceID": "db-9"}),
    ("/v1/agent/service/register", {"ID": "db-9", "Name": "web"}),
    ("/v1/agent/service/register",
     {"ID": "web-2", "Name": "web", "Check": {"CheckID": "service:db-9", "TTL": "1m"}}),
    ("/v1/agent/check/register", {"ID": "service:db-9", "Name": "c", "TTL": "1m", "ServiceID": "web-1"}),
)  # fmt: skip


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AgentProcess]:
    agents = Agents(tmp_path_factory.mktemp("one-service"))
    try:
        server = acl_ready(agents.server(OURS, "s1", **acls(agent=MASTER)))
        far = {"Node": "far", "Address": "10.0.0.9"}
        call_json(server, "PUT", "/v1/catalog/register",
               {**far, "Service": DB, "Check": {**CHECK, "ServiceID": "db-9"}})  # fmt: skip
        call_json(server, "PUT", "/v1/catalog/register",
               {**far, "Service": {"ID": "web-1", "Service": "web"}})  # fmt: skip
        for name in ("db-9", "web-1"):
            call_json(server, "PUT", "/v1/agent/service/register",
                   {"ID": name, "Name": name[:-2], "Check": {"TTL": "1h", "Status": "passing"}})  # fmt: skip
        yield server
    finally:
        agents.close()


def _of_db(agent: AgentProcess) -> Any:
    return call_json(agent, "GET", "/v1/health/service/db")


def test_nothing_of_another_service_changes(agent: AgentProcess) -> None:
    until(lambda: len(_of_db(agent)) == 2)
    call_json(agent, "PUT", "/v1/acl/policy", {"Name": "web", "Rules": WEB})
    secret = call_json(agent, "PUT", "/v1/acl/token", {"Policies": [{"Name": "web"}]})["SecretID"]
    before = _of_db(agent), call_json(agent, "GET", "/v1/agent/checks")
    for path, body in ATTEMPTS:
        status, _, text = call(agent, "PUT", path, body, secret)
        assert (status in (403, 409), "Permission denied" in text) == (True, True), (
            path,
            body,
            text,
        )
    assert (_of_db(agent), call_json(agent, "GET", "/v1/agent/checks")) == before
    own = _txn("Service", "set", Node="far", Service={"ID": "web-1", "Service": "web", "Port": 80})
    assert call(agent, "PUT", *own, secret)[0] == 200


def test_an_agent_registers_a_mesh_gateway_only_under_the_name_of_one(agent: AgentProcess) -> None:
    token = call_json(
        agent, "PUT", "/v1/acl/token", {"ServiceIdentities": [{"ServiceName": "edge"}]}
    )
    path = "/v1/agent/service/register"
    gateway = {"Kind": "mesh-gateway", "Port": 8443}
    status, _, text = call(agent, "PUT", path, {**gateway, "Name": "edge"}, token["SecretID"])
    assert (status, "Missing mesh:write" in text) == (403, True)
    migrated = {"Node": "far", "SkipNodeUpdate": True, "Service": {**gateway, "Service": "edge"}}
    call_json(agent, "PUT", "/v1/catalog/register", migrated)
    assert call(agent, "PUT", path, {**gateway, "Name": "edge"}, token["SecretID"])[0] == 200
    until(lambda: len(call_json(agent, "GET", "/v1/catalog/service/edge")) == 2)


def test_a_sidecar_inherits_raw_envoy_configuration_but_cannot_bring_its_own(
    agent: AgentProcess,
) -> None:
    identity = {"ServiceIdentities": [{"ServiceName": "app"}]}
    secret = call_json(agent, "PUT", "/v1/acl/token", identity)["SecretID"]
    path = "/v1/agent/service/register"
    upstream = {"DestinationName": "db", "LocalBindPort": 9}

    def with_sidecar(**proxy: Any) -> dict[str, Any]:
        return {"Name": "app", "Port": 1, "Connect": {"sidecar_service": {"Proxy": proxy}}}

    raw = {"envoy_listener_json": "{}"}
    entry = {"Kind": "service-defaults", "Name": "app", "upstream_config": [{"defaults": [raw]}]}
    for target, body in (
        ("/v1/config", entry),
        (path, with_sidecar(config={"EnvoyPublicListenerJSON": "{}"})),
        (path, with_sidecar(upstreams=[{**upstream, "config": raw}])),
        (
            path,
            {
                "Kind": "ingress-gateway",
                "Name": "app",
                "Proxy": {"Config": {"envoy_tracing_json": "{}"}},
            },
        ),
    ):
        status, _, text = call(agent, "PUT", target, body, secret)
        assert (status, "Missing mesh:write" in text) == (403, True), text
    assert "app" not in call_json(agent, "GET", "/v1/agent/services")
    call_json(agent, "PUT", "/v1/config", entry)
    assert call(agent, "PUT", path, with_sidecar(upstreams=[upstream]), secret)[0] == 200
    until(
        lambda: (
            "envoy_listener_json" in call(agent, "GET", "/v1/catalog/connect/app", None, secret)[2]
        )
    )


def test_a_misspelt_resource_is_reported(
    agent: AgentProcess, capsys: pytest.CaptureFixture[str]
) -> None:
    flags = [f"-http-addr={agent.address}:8500", f"-token={MASTER}", "-name=typo"]
    assert main(["acl", "policy", "create", *flags, '-rules=servce "x" { policy = "deny" }']) == 0
    assert 'neither allow nor deny anything: "servce"' in capsys.readouterr().err
    until(lambda: '"servce". Correct or remove them: name=typo' in agent.log())
