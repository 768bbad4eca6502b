"""The audit logs of whole agents, with TLS and default deny."""

import base64
import http.client
import json
import os
import re
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any

import grpc
import pytest
from envoy.service.discovery.v3.discovery_pb2 import DeltaDiscoveryRequest

from proconsul.interfaces.http.routes import routes
from proconsul.mesh.xds.server import SERVICE
from tests.interop.agent_support import CONSUL, OURS, THEIRS, AgentProcess, Agents, ready, until
from tests.support.audit_support import find_events, read_events
from tests.support.certs import TestAuthority
from tests.support.issuer_support import Issuer

pytestmark = pytest.mark.ci

ROOT, OTHER, UNKNOWN = (f"5ec2e700-0000-4000-8000-00000000000{n}" for n in range(3))
VALUE = "canary" * 4
KEY = base64.b64encode(VALUE.encode()).decode()
LEAK = f"(?:5ec2e700|canary|{KEY}|eyJ).*"
READS_AND_HEARTBEATS = re.compile(
    r"authorize|check-rules|translate|preview|chain|renew|check/(pass|warn|fail|upd)"
)


def settings(directory: Path, *, is_audited: bool = True) -> dict[str, Any]:
    audit = {"enabled": True, "sink": {"My sink": {"path": "audit/audit.json"}}}
    return {
        **json.loads((directory / "tls.json").read_text()),
        **({"audit": audit} if is_audited else {}),
        "primary_datacenter": "dc1",
        "encrypt": KEY,
        "connect": {"enabled": True},
        "ports": {"dns": -1, "grpc": 8502},
        "acl": {
            "enabled": True,
            "default_policy": "deny",
            "tokens": {"master": ROOT, "agent": ROOT},
        },
    }


@pytest.fixture(scope="module")
def agents(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agents]:
    directory = tmp_path_factory.mktemp("audit")
    files = TestAuthority(directory).server("s1", "dc1")
    tls = {"ca_file": files.ca, "cert_file": files.certificate, "key_file": files.key}
    verify = {"verify_incoming_rpc": True, "verify_outgoing": True}
    (directory / "tls.json").write_text(json.dumps(tls | verify, default=str))
    with closing(Agents(directory)) as agents:
        server = agents.server(OURS, "s1", **settings(directory))
        client = agents.client(OURS, "c1", server, **settings(directory))
        until(lambda: call(client, "GET", "/v1/catalog/node/c1"))
        until(
            lambda: call(
                server, "PUT", "/v1/acl/token", {"SecretID": OTHER, "Description": "other"}
            )
        )
        yield agents
        for agent in (server, client):
            assert not re.findall(LEAK, log_of(agent).read_text())
            assert "Traceback" not in agent.log()


def call(agent: AgentProcess, method: str, path: str, body: Any = None, token: str = ROOT) -> Any:
    status, _, response = agent.request(
        method, f"{path}{'&' if '?' in path else '?'}token={token}", body
    )
    assert status == 200, response
    return response if "snapshot" in path else json.loads(response or "true")


def log_of(agent: AgentProcess) -> Path:
    return agent.path / "audit/audit.json"


def recorded(agent: AgentProcess, outcome: str = "success", **fields: Any) -> dict[str, Any]:
    return until(lambda: find_events(log_of(agent), outcome, **fields), timeout_s=20)[-1]


@pytest.mark.parametrize("software", ["ours", pytest.param("consul", marks=pytest.mark.peer)])
def test_a_server_records_who_changed_what_through_a_client(agents: Agents, software: str) -> None:
    server, client = agents.all[:2]
    if software == "consul":
        if not CONSUL.exists():
            pytest.skip(f"no consul at {CONSUL}")
        client = agents.client(THEIRS, "c2", server, **settings(agents.path, is_audited=False))
    rules = 'service "db" { policy = "read" intentions = "write" } key "a" { policy = "write" }'
    policy = call(server, "PUT", "/v1/acl/policy", {"Name": software, "Rules": rules})
    token = until(lambda: call(client, "PUT", "/v1/acl/token", {"Policies": [{"Name": software}]}))
    secret = token["SecretID"]
    who = {"accessor_id": token["AccessorID"]}
    recorded(server, object=who | {"policies": [{"id": policy["ID"], "name": software}]})

    intention = {
        "SourceName": "web",
        "DestinationName": "db",
        "Action": "allow",
        "SourceType": "consul",
    }
    created = call(client, "POST", "/v1/connect/intentions", intention, secret)
    call(client, "DELETE", f"/v1/connect/intentions/{created['ID']}", token=secret)
    names = {"source": "web", "destination": "db", "action": "allow"}
    origin = recorded(server, auth=who, object=names)["request"]
    assert origin["remote_addr"].startswith(client.address)
    assert "server.dc1.consul" in origin["certificate"]
    recorded(server, auth=who, object={"op": "delete", "before": names})

    for key in "ab":
        client.request(
            "PUT", f"/v1/txn?token={secret}", [{"KV": {"Verb": "set", "Key": key, "Value": KEY}}]
        )
    call(client, "PUT", "/v1/kv/a?cas=1", VALUE, secret)
    client.request("GET", f"/v1/kv/b?token={secret}")
    call(client, "DELETE", f"/v1/acl/token/{token['AccessorID']}")
    for agent in (server, client) if client.ours else (server,):
        recorded(agent, auth=who, object={"ops": [{"kv": {"op": "set", "key": "a"}}]})
        recorded(agent, "denied", auth=who, object={"ops": [{"kv": {"op": "set", "key": "b"}}]})
        recorded(agent, "failure", auth=who, object={"op": "cas", "key": "a"})
        recorded(agent, object=who | {"rpc": "ACL.TokenDelete"})
        assert secret not in log_of(agent).read_text()
    recorded(server, "denied", auth=who, object={"rpc": "KVS.Get", "key": "b"})


def test_every_route_is_recorded_without_secrets(agents: Agents) -> None:
    secrets = ("Token", "SecretID", "BearerToken", "BootstrapSecret", "Rules", "Notes", "Output")
    fields = dict.fromkeys(secrets, VALUE) | {"Name": "n", "Key": KEY, "Meta": {"a": VALUE}}
    requests = [
        (method, route.pattern + OTHER * route.pattern.endswith("/"), token, body)
        for route in routes().values()
        for method in set(route.methods) - {"HEAD", "OPTIONS", "PATCH"}
        for token, body in ((UNKNOWN, fields), (OTHER, {VALUE: VALUE}), (ROOT, fields))
        if token != ROOT
        or not (method == "GET" or re.search("leave|join|acl/destroy", route.pattern))
    ]
    for agent in agents.all[:2]:
        expected = {}
        call(agent, "GET", "/v1/agent/services", token=OTHER)
        with closing(http.client.HTTPConnection(agent.address, 8500, timeout=30)) as connection:
            for number, (method, path, token, body) in enumerate(requests):
                query = f"?token={token}&Token={VALUE}&note={VALUE}&reason={VALUE}&{VALUE}"
                headers = {
                    "User-Agent": str(number),
                    "Authorization": f"Bearer {VALUE}",
                    "Host": token,
                }
                escaped = path.replace("/v1", "/%761")
                connection.request(method, escaped + query, json.dumps(body), headers)
                response = connection.getresponse()
                response.read()
                if response.status == 403 or not (
                    method == "GET" or READS_AND_HEARTBEATS.search(path)
                ):
                    expected[str(number)] = str(response.status)
        assert len(expected) > 300
        assert_statuses(agent, expected)
        assert not re.findall(LEAK, log_of(agent).read_text())


def assert_statuses(agent: AgentProcess, expected: dict[str, str]) -> None:
    def are_complete() -> bool:
        events = [event for event in read_events(log_of(agent)) if "user_agent" in event["request"]]
        found = {event["request"]["user_agent"]: event["response"]["status"] for event in events}
        assert not expected.items() - found.items()
        return True

    until(are_complete, timeout_s=20)


def test_logins_and_the_secrets_in_legacy_paths(agents: Agents) -> None:
    (server, client) = agents.all[:2]
    issuer = Issuer()
    call(
        client,
        "PUT",
        "/v1/acl/auth-method",
        {"Name": "ci", "Type": "jwt", "Config": issuer.config()},
    )
    call(
        client,
        "PUT",
        "/v1/acl/binding-rule",
        {"AuthMethod": "ci", "BindType": "service", "BindName": "web"},
    )
    client.request("POST", "/v1/acl/login", {"AuthMethod": "ci", "BearerToken": Issuer().sign()})
    token = call(
        client, "POST", "/v1/acl/login", {"AuthMethod": "ci", "BearerToken": issuer.sign()}, ""
    )
    call(client, "POST", "/v1/acl/logout", token=token["SecretID"])
    call(client, "PUT", "/v1/acl/create", {"ID": VALUE, "Type": "client"})
    clone = call(client, "PUT", f"/v1/acl/clone/{VALUE}")
    call(client, "PUT", f"/v1/acl/destroy/{VALUE}")
    query = call(
        client, "POST", "/v1/query", {"Name": "q", "Service": {"Service": "web"}, "Token": ROOT}
    )
    call(client, "DELETE", f"/v1/query/{query['ID']}")
    who = {"accessor_id": token["AccessorID"]}
    recorded(server, auth=who, object={"rpc": "ACL.Logout"})
    for agent in (server, client):
        recorded(agent, "denied", object={"rpc": "ACL.Login", "auth_method": "ci"})
        recorded(agent, object=who | {"auth_method": "ci", "service_identities": [{"name": "web"}]})
        recorded(agent, object={"rpc": "PreparedQuery.Apply", "op": "delete"})
        for secret in (token["SecretID"], clone["ID"], query["ID"], VALUE, "eyJ"):
            assert secret not in log_of(agent).read_text()


def test_each_denial_is_recorded_although_equal_reads_share_responses(agents: Agents) -> None:
    server = agents.all[0]
    addresses: list[str] = []
    token = call(server, "PUT", "/v1/acl/token", {"Policies": [{"Name": "global-management"}]})
    with ExitStack() as stack:
        connections = [
            stack.enter_context(closing(http.client.HTTPConnection(server.address, 8500)))
            for _ in range(8)
        ]
        for status in (404, 404, 404, 403, 403, 403):
            if status == 403:
                server.request("DELETE", f"/v1/acl/token/{token['AccessorID']}?token={ROOT}")
                addresses += ["{}:{}".format(*each.sock.getsockname()) for each in connections]
            server.suspend()  # so that all requests arrive in one loop iteration
            for connection in connections:
                connection.request("GET", f"/v1/kv/shared?token={token['SecretID']}")
            server.resume()
            for connection in connections:
                response = connection.getresponse()
                response.read()
                assert response.status == status
    call(server, "PUT", "/v1/kv/after-shared")
    recorded(server, object={"key": "after-shared"})
    requests = [event["request"] for event in read_events(log_of(server))]
    found = [row["remote_addr"] for row in requests if row.get("endpoint") == "/v1/kv/shared"]
    assert sorted(found) == sorted(addresses)


def test_heartbeats_are_not_recorded(agents: Agents) -> None:
    server, client = agents.all[:2]
    call(client, "PUT", "/v1/agent/check/register", {"Name": "beat", "TTL": "1h"})
    session = call(client, "PUT", "/v1/session/create", {"TTL": "1h", "Checks": []})["ID"]
    for _ in range(3):
        call(client, "PUT", "/v1/agent/check/pass/beat")
        call(client, "PUT", f"/v1/session/renew/{session}")
    call(client, "PUT", "/v1/coordinate/update", {"Node": "c1", "Coord": {"Vec": [0] * 8}})
    call(client, "PUT", f"/v1/session/destroy/{session}")
    for agent in (server, client):
        recorded(agent, object={"op": "destroy", "id": session})
    assert len(find_events(log_of(client), object={"id": "beat", "status": "passing"})) == 1
    assert not re.search(
        "Renew|renew|Coordinate", str(find_events(log_of(server), type="RPCEvent"))
    )


def test_snapshots_are_recorded(agents: Agents) -> None:
    server, client = agents.all[:2]
    archive = call(client, "GET", "/v1/snapshot")
    # The leader may have upgraded a legacy token since, and that counts as a change of access.
    call(client, "PUT", "/v1/snapshot?access=restore", archive)
    server.request("PUT", "/v1/snapshot", b"refused before it is read")
    for name in ("Snapshot.Save", "Snapshot.Restore"):
        recorded(server, request={"endpoint": name})
    recorded(client, request={"operation": "GET", "endpoint": "/v1/snapshot"})
    recorded(
        server,
        "denied",
        auth={"description": "Anonymous Token"},
        request={"endpoint": "/v1/snapshot"},
    )


def test_proxies_are_recorded(agents: Agents) -> None:
    client = agents.all[1]
    call(
        client,
        "PUT",
        "/v1/agent/service/register",
        {"Name": "gate", "Kind": "mesh-gateway", "Port": 1},
    )
    recorded(client, object={"service": {"name": "gate", "kind": "mesh-gateway"}})
    request = DeltaDiscoveryRequest(node={"id": "gate"}).SerializeToString()
    with grpc.insecure_channel(
        f"{client.address}:8502", [("grpc.enable_http_proxy", 0)]
    ) as channel:
        connect = channel.stream_stream(f"/{SERVICE}/DeltaAggregatedResources")
        for token in (OTHER, ROOT):
            with suppress(grpc.RpcError):
                list(
                    connect(iter([request]), 60, (("x-consul-token", token),), wait_for_ready=True)
                )
    recorded(client, "denied", type="XDSEvent", auth={"description": "other"})
    assert recorded(client, object={"proxy": "gate"})["request"]["remote_addr"].startswith("127.")


@pytest.mark.netns
@pytest.mark.skipif(os.geteuid() != 0, reason="mounting a file system needs root")
def test_a_full_disk_is_reported_and_every_event_is_written_or_counted(tmp_path: Path) -> None:
    (disk := tmp_path / "disk").mkdir()
    with ExitStack() as stack:
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=64k", "tmpfs", disk], check=True)
        stack.callback(subprocess.run, ["umount", disk], check=True)
        server = stack.enter_context(closing(Agents(tmp_path))).server(
            OURS,
            "s1",
            audit={"enabled": True, "sink": {"a": {"path": str(disk / "audit.json")}}},
            telemetry={"prometheus_retention_time": "1h"},
        )

        def metric(name: str) -> float:
            text = server.request("GET", "/v1/agent/metrics?format=prometheus")[2].decode()
            return float(re.findall(rf'audit_{name}{{sink="a"}} (.*)', text)[0])

        ready(server)
        ops = [{"KV": {"Verb": "delete", "Key": "\U0001f600" * 512}}] * 128
        for _ in range(25):  # each line has 790 KB
            server.put("/v1/txn", json.dumps(ops, ensure_ascii=False))
        until(lambda: metric("failing") and metric("lost"))
        assert "No space left on device" in server.log()
        subprocess.run(["mount", "-o", "remount,size=32m", disk], check=True)
        until(lambda: not metric("failing"))
        server.put("/v1/kv/after")
        lost = metric("lost")
        assert server.stop(signal.SIGTERM) == 0
        events = read_events(disk / "audit.json")
    assert sum(event["object"].get("events", 0) for event in events) == lost
    assert sum("ops" in event["object"] for event in events) == 25 - lost
    assert events[-2]["object"]["key"] == "after"
