"""`migrate check` against running servers of Consul, and the restore of what it finds."""

import json
import socket
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from proconsul.domain.acl.templates import TEMPLATES
from tests.interop.agent_support import (
    OURS,
    THEIRS,
    AgentProcess,
    Agents,
    current,
    ready,
    until,
    version_of,
)
from tests.interop.migration_rehearsal import check_predictions

pytestmark = [pytest.mark.nightly, pytest.mark.given("CONSUL")]

ROOT = "00000000-0000-4000-8000-000000000001"
ACL = {"enabled": True, "default_policy": "deny", "tokens": {"master": ROOT, "default": ROOT}}


def _check(agent: AgentProcess, *flags: str) -> tuple[int, Any]:
    status, out, err = agent.cli(OURS, "migrate", "check", "-format=json", *flags)
    assert not err
    return status, json.loads(out)


def _token(agent: AgentProcess, name: str, rules: str) -> str:
    agent.put("/v1/acl/policy", {"Name": name, "Rules": rules})
    return f"-token={agent.put('/v1/acl/token', {'Policies': [{'Name': name}]})['SecretID']}"


def test_only_a_complete_view_is_safe(tmp_path: Path) -> None:
    with closing(Agents(tmp_path)) as agents:
        server = agents.server(current(), "s", acl=ACL, connect={"enabled": True})
        client = agents.client(current(), "c", server, acl=ACL)
        old = agents.server(THEIRS, "old", datacenter="dc2")
        for agent in (server, old):
            until(lambda a=agent: a.get("/v1/operator/autopilot/health"))
        upstreams = [{"DestinationName": "db", "LocalBindPort": 9}]
        sidecar = {"SidecarService": {"Proxy": {"Upstreams": upstreams}}}
        ready(client).put(
            "/v1/agent/service/register", {"Name": "web", "Port": 1, "Connect": sidecar}
        )
        for entry in (
            {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}},
            {"Kind": "service-defaults", "Protocol": "http"},
            {"Kind": "service-resolver", "Failover": {"*": {"Datacenters": ["dc2"]}}},
            {"Kind": "service-router", "Routes": [{"Destination": {"Service": "web"}}]},
            {"Kind": "service-intentions", "Sources": [{"Name": "*", "Action": "deny"}]},
            {"Kind": "terminating-gateway", "Name": "out", "Services": [{"Name": "x"}]},
        ):
            server.put("/v1/config", {"Name": "db", **entry})
        if version_of(current()) >= (
            1,
            17,
        ):  # The check compares the rules of the templates in use.
            templates = [
                {"TemplateName": name, "TemplateVariables": {"Name": "a"} if row.schema else None}
                for name, row in TEMPLATES.items()
            ]
            server.put("/v1/acl/token", {"Local": True, "TemplatedPolicies": templates})
        server.put(f"/v1/agent/join/{old.address}?wan=1")
        assert _check(old, f"-config-dir={old.path}")[0] == 0
        status, report = _check(server, f"-config-dir={server.path}")
        assert status == 0, report
        assert "bootstrap = true" in str(report["Warnings"])
        assert {name for row in report["Versions"] for name in row["Members"]} == {
            "s",
            "c",
            "old.dc2",
        }
        assert ("-for-consul" in str(report["Steps"])) == (version_of(current()) >= (2, 0))
        status, report = _check(server, f"-config-dir={server.path}", "--", "-bind=192.0.2.1")
        assert status == 2
        assert "the server port verifies no caller" in str(report["Obstacles"])
        assert _check(client, f"-config-dir={client.path}")[0] == 3
        assert _check(client, f"-config-dir={client.path}", "-agent-only")[0] == 0

        reads = 'operator = "read" agent_prefix "" { policy = "read" } node "s" { policy = "read" }'
        status, report = _check(server, _token(server, "some", reads + ' acl = "write"'))
        assert status == 3
        assert "ACLs hide 1 of the LAN members" in str(report["Unchecked"])
        assert (
            _check(server, _token(server, "all", reads.replace('node "s"', 'node_prefix ""')))[0]
            == 3
        )


def test_missing_features_are_restored_only_by_force(tmp_path: Path) -> None:
    with closing(Agents(tmp_path)) as agents:
        consul = agents.server(current(), "s", acl=ACL)
        ours = agents.server(OURS, "o")
        clients = [agents.client(OURS, "a", ours), agents.client(current(), "b", ours)]
        config = {"BoundIAMPrincipalARNs": ["arn:aws:iam::1:role/r"]}
        ready(consul).put("/v1/acl/auth-method", {"Name": "m", "Type": "aws-iam", "Config": config})
        status, report = _check(consul)
        assert status == 2
        assert "m: aws-iam" in str(report["MissingFeatures"])

        path = str(tmp_path / "s.snap")
        consul.cli(current(), "snapshot", "save", path)
        tables = [
            consul.cli(p, "snapshot", "inspect", "-format=json", path) for p in (OURS, current())
        ]
        first, second = ({r["Name"]: r["Count"] for r in json.loads(t[1])["Stats"]} for t in tables)
        assert first == second

        ready(ours).put("/v1/kv/k", "1")
        for client in map(ready, clients):
            assert (
                "would lose their effect" in client.cli(current(), "snapshot", "restore", path)[2]
            )
        assert ours.request("PUT", "/v1/snapshot?force=false", Path(path).read_bytes())[0] == 500
        assert ours.get("/v1/kv/k")
        assert clients[0].cli(OURS, "snapshot", "restore", "-force", "-foreign", path)[0] == 0
        assert ours.request("GET", "/v1/kv/k")[0] == 404


def test_exactly_the_services_that_it_names_are_lost(tmp_path: Path) -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as silent:
        silent.bind(("127.0.0.1", 0))
        # Consul 1.16.4 waits for ever for a response, and keeps the initial status.
        udp = {"UDP": f"127.0.0.1:{silent.getsockname()[1]}", "Timeout": "100ms"}
        check_predictions(current(), tmp_path, udp=udp | {"Status": "passing"})
