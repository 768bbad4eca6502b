"""The routes and commands that Consul gained after 1.8, on a client agent whose ACLs deny by default."""

import json
import uuid
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pytest

from proconsul.cli.main import main
from tests.interop.acl_support import MASTER, acl_ready, acls, call_json
from tests.interop.agent_support import OURS, AgentProcess, Agents, until

pytestmark = pytest.mark.ci

RULES = {
    "web": 'service_prefix "web" { policy = "read" } node_prefix "" { policy = "read" }',
    "agent": 'agent "c1" { policy = "read" }',
    "operator": 'operator = "read"',
    "key": 'key "k" { policy = "read" }',
}
SECRETS = {name: str(uuid.uuid4()) for name in (*RULES, "unknown")} | {"master": MASTER, "": ""}


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AgentProcess]:
    config = acls(agent=MASTER) | {
        "connect": {"enabled": True},
        "default_intention_policy": "allow",
    }
    with closing(Agents(tmp_path_factory.mktemp("permissions"))) as agents:
        server = agents.server(OURS, "s1", **config)
        client = agents.client(OURS, "c1", server, **config)
        acl_ready(server)
        _fill(server)
        until(lambda: send(client, "catalog/nodes", "web")[0] == 200)
        yield client


def _fill(server: AgentProcess) -> None:
    def put(path: str, **body: Any) -> None:
        call_json(server, "PUT", f"/v1/{path}", body)

    for name, rules in RULES.items():
        put("acl/policy", Name=name, Rules=rules)
        put("acl/token", SecretID=SECRETS[name], Policies=[{"Name": name}])
    for name in ("web", "hidden"):
        check = {"Name": name, "ServiceID": name}
        put(
            "catalog/register", Node="n", Address="10.0.0.1", Service={"Service": name}, Check=check
        )
        put("config", Kind="service-defaults", Name=name, Protocol="tcp")
    put("config", Kind="terminating-gateway", Name="web-exit", Services=[{"Name": "hidden"}])
    put("connect/intentions/exact?source=web&destination=hidden", Action="allow")


def send(
    agent: AgentProcess, path: str, token: str, method: str = "GET", body: Any = None
) -> tuple[int, str]:
    target = f"/v1/{path}{'&' if '?' in path else '?'}token={SECRETS[token]}"
    status, _, response = agent.request(method, target, body)
    return status, response.decode()


@pytest.mark.parametrize(
    "path",
    [
        "internal/ui/catalog-overview",
        "internal/ui/service-topology/web",
        "internal/ui/gateway-intentions/web-exit",
        "config/service-defaults?filter=Protocol==tcp",
    ],
)
def test_lists_leave_out_what_the_token_may_not_read(agent: AgentProcess, path: str) -> None:
    assert "hidden" in send(agent, path, "master")[1]
    assert send(agent, path, "web")[0] == 200
    assert send(agent, path, "unknown")[0] == 403
    for token in ("", *RULES):
        assert "hidden" not in send(agent, path, token)[1]


@pytest.mark.parametrize(
    ("path", "allowed"),
    [
        ("agent/version", "agent"),
        ("agent/metrics/stream", "agent"),
        ("internal/ui/service-topology/hidden", "master"),
        ("internal/ui/gateway-intentions/web-exit", "web"),
    ],
)
def test_routes_need_their_permission(agent: AgentProcess, path: str, allowed: str) -> None:
    for token in SECRETS.keys() - {"master", allowed}:
        assert send(agent, path, token)[0] == 403
    with urlopen(f"http://{agent.address}:8500/v1/{path}?token={SECRETS[allowed]}") as response:
        assert response.status == 200


@pytest.mark.parametrize(
    ("line", "allowed"),
    [
        ("operator usage instances", "operator"),
        ("operator autopilot state", "operator"),
        ("operator raft list-peers", "operator"),
        ("operator raft transfer-leader", None),
        ("force-leave -wan s1.dc1", None),
        ("config delete -kind service-defaults -name web -cas -modify-index 1", None),
        ('kv import -prefix a [{"key":"b","value":"eA=="}]', "master"),
        ("snapshot save -append-filename node,dc FILE", "master"),
    ],
)
def test_commands_need_their_permission(
    agent: AgentProcess,
    line: str,
    allowed: str | None,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setenv("CONSUL_HTTP_ADDR", f"{agent.address}:8500")
    for token in {"", *RULES, allowed or ""}:
        monkeypatch.setenv("CONSUL_HTTP_TOKEN", SECRETS[token])
        status = main(line.replace("FILE", str(tmp_path / "x.snap")).split())
        is_denied = "Permission denied" in capsys.readouterr().err
        assert (status, is_denied) == ((0, False) if token == allowed else (1, True)), token


def test_get_or_empty_needs_permission_to_read_the_key(agent: AgentProcess) -> None:
    call_json(agent, "PUT", "/v1/kv/k", "x")
    operations = [{"KV": {"Verb": "get-or-empty", "Key": "k"}}]
    assert '"Value"' in send(agent, "txn", "key", "PUT", operations)[1]
    assert '"Value"' not in send(agent, "txn", "web", "PUT", operations)[1]


@pytest.mark.parametrize("noun", ["token", "policy", "role", "binding rule", "auth method"])
def test_only_writers_learn_that_there_is_nothing_to_delete(agent: AgentProcess, noun: str) -> None:
    path = f"acl/{noun.replace(' ', '-')}/{uuid.uuid4()}"
    assert send(agent, path, "master", "DELETE") == (404, f"Cannot find {noun} to delete")
    assert send(agent, path, "web", "DELETE")[0] == 403


def test_the_default_intention_policy_overrides_that_of_acls(agent: AgentProcess) -> None:
    call = {"Target": "web", "ClientCertURI": "spiffe://a.consul/ns/default/dc/dc1/svc/other"}
    assert call_json(agent, "POST", "/v1/agent/connect/authorize", call)["Authorized"]
    check = "connect/intentions/check?source=other&destination=web"
    assert json.loads(send(agent, check, "web")[1])["Allowed"]


def test_a_header_reports_hidden_rows_to_tokens_whatever_the_filter(agent: AgentProcess) -> None:
    """Consul #11569. If the filter counted, the header would answer questions about hidden rows."""

    def put(path: str, body: Any) -> str:
        status, text = send(agent, path, "master", "PUT", body)
        assert status == 200, text
        return text

    def reported(path: str, method: str = "GET", body: Any = None) -> list[str]:
        target = f"/v1/{path}{'&' if '?' in path else '?'}token="
        heads = {
            name: agent.request(method, target + SECRETS[name], body)[1]
            for name in ("", "key", "master")
        }
        return [name for name, head in heads.items() if "filtered-by-acls" in str(head).lower()]

    put("kv/folder/secret", "")
    send(agent, "query", "master", "POST", {"Name": "find", "Service": {"Service": "consul"}})
    put("agent/service/register", {"Name": "local", "Check": {"TTL": "1h"}})
    put("event/fire/deploy", "")
    session = json.loads(put("session/create", {"Node": "n", "Checks": [], "NodeChecks": []}))["ID"]
    until(lambda: reported("event/list"))
    paths = (
        "catalog/nodes", "catalog/nodes?filter=Node==none", "catalog/services", "catalog/services?cached",
        "catalog/services?filter=ServicePort==9", "catalog/service/web", "catalog/node/n",
        "catalog/node-services/n", "health/service/web", "health/service/web?cached", "health/checks/web",
        "health/node/n", "health/state/any?filter=Node==none", "kv/folder?recurse", "kv/?keys", "query",
        "query/find/execute", "session/list", "session/node/n", f"session/info/{session}",
        "config/service-defaults", "config/service-defaults?filter=Name==none", "connect/intentions",
        "internal/ui/nodes", "internal/ui/services", "agent/services?filter=Port==9", "agent/checks",
        "agent/members", "event/list",
    )  # fmt: skip
    assert [path for path in paths if reported(path) != ["key"]] == []
    for verb, key in (("get", "folder/secret"), ("get-tree", "folder")):
        assert reported("txn", "PUT", [{"KV": {"Verb": verb, "Key": key}}]) == ["key"]
    for path in (
        "health/service/none",
        "catalog/node/none",
        "kv/none?recurse",
        "session/node/none",
    ):
        assert reported(path) == []
