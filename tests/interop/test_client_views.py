"""The views of a whole client agent, with TLS and default deny: a hung server, other datacenters, Consul."""

import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from tests.interop.agent_support import (
    OURS,
    THEIRS,
    AgentProcess,
    Agents,
    needs_consul,
    ready,
    until,
)
from tests.support import certs

pytestmark = [*needs_consul, pytest.mark.ci]
RULES = 'service "web" { policy = "read" } node_prefix "" { policy = "read" }'
type Federation = dict[str, AgentProcess]


@pytest.fixture(scope="module")
def federation(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Federation]:
    """dc1 has three servers and two clients, dc2 a server of ours, and dc3 one of Consul."""
    agents = Agents(tmp_path_factory.mktemp("views"))
    authority = certs.TestAuthority(tmp_path_factory.mktemp("certificates"))

    def secured(files: certs.CertificateFiles) -> dict[str, Any]:
        tokens = dict.fromkeys(("master", "agent", "default", "replication"), "root")
        return {"ca_file": files.ca, "cert_file": files.certificate, "key_file": files.key,
                "verify_incoming": True, "verify_outgoing": True, "primary_datacenter": "dc1",
                "acl": {"enabled": True, "default_policy": "deny", "tokens": tokens}}  # fmt: skip

    try:
        for name in ("s1", "s2", "s3"):
            joins = [a.address for a in agents.all]
            config = secured(authority.server(name, "dc1"))
            agents.server(OURS, name, bootstrap_expect=3, retry_join=joins, **config)
        first = agents.all[0]
        for command, dc in ((OURS, "dc2"), (THEIRS, "dc3")):
            config = secured(authority.server(dc, dc))
            agents.server(command, dc, datacenter=dc, retry_join_wan=[first.address], **config)
        config = secured(authority.client("dc1"))
        agents.client(OURS, "client", first, **config)
        agents.client(OURS, "plain", first, use_streaming_backend=False, **config)
        for agent in agents.all:
            ready(agent)
        until(lambda: first.put("/v1/acl/policy", {"Name": "web", "Rules": RULES}))
        yield {agent.name: agent for agent in agents.all}
    finally:
        agents.close()


def register(agent: AgentProcess, port: int) -> None:
    row = {"Node": "n1", "Address": "10.0.0.1", "Service": {"Service": "web", "Port": port}}
    until(lambda: agent.put("/v1/catalog/register", row))


def new_token(agent: AgentProcess) -> tuple[str, str]:
    """Returns the path of a token, and that of a read with it."""
    token = until(lambda: agent.put("/v1/acl/token", {"Policies": [{"Name": "web"}]}))
    path = f"/v1/health/service/web?token={token['SecretID']}"
    return f"/v1/acl/token/{token['AccessorID']}", path


def read(agent: AgentProcess, path: str) -> tuple[str, list[int]]:
    status, headers, body = agent.request("GET", path)
    assert status == 200, body
    return headers["X-Consul-Query-Backend"], [row["Service"]["Port"] for row in json.loads(body)]


def test_views_follow_other_datacenters_unless_consul_serves_them(federation: Federation) -> None:
    client = federation["client"]
    path = new_token(federation["s1"])[1] + "&stale&dc="
    for dc, backend in (("dc2", "streaming"), ("dc3", "blocking-query")):
        for port in (1, 2):
            register(federation[dc], port)
            until(lambda: read(client, path + dc) == (backend, [port]))  # noqa: B023 - it runs now
    assert "Subscription" not in federation["dc3"].log()
    assert read(federation["plain"], path + "dc2") == ("blocking-query", [2])
    assert b"No path to datacenter" in client.request("GET", path + "dc9")[2]


def test_a_watch_outlasts_a_hung_leader_and_ends_with_its_token(federation: Federation) -> None:
    client = federation["client"]
    (token, path) = new_token(federation["s1"])
    servers = [federation[name] for name in ("s1", "s2", "s3")]
    seen: list[list[int]] = []

    def watch() -> None:
        index = "0"
        while True:
            status, headers, body = client.request("GET", f"{path}&index={index}&wait=30s")
            if status == 403:
                return
            if status == 200:
                index = headers["X-Consul-Index"]
                seen.append([row["Service"]["Port"] for row in json.loads(body)])

    register(client, 1)
    watching = ThreadPoolExecutor().submit(watch)
    until(lambda: seen and read(client, f"{path}&stale") == ("streaming", [1]))
    leader = until(lambda: [s for s in servers if client.leader() == f"{s.address}:8300"])[0]
    other = next(server for server in servers if server is not leader)
    leader.suspend()
    try:
        register(other, 2)
        until(lambda: seen[-1] == [2] and read(client, f"{path}&stale") == ("streaming", [2]))
    finally:
        leader.resume()
    until(lambda: other.request("DELETE", token)[0] == 200)
    watching.result(20)
    until(lambda: client.request("GET", f"{path}&stale")[0] == 403)
    assert all(seen)
    assert seen == sorted(seen)
