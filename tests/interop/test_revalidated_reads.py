"""A repeated read shows every earlier write, through a client and across datacenters, also beside Consul."""

import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import pytest

from tests.interop.acl_support import MASTER, acl_ready, acls, call, call_json
from tests.interop.agent_support import OURS, THEIRS, AgentProcess, Agents, ready, until

pytestmark = [pytest.mark.peer, pytest.mark.ci]
REPEATS = 6


class CachingAgents(NamedTuple):
    """A client and a server of dc1, which denies by default. dc2 is ours, and dc3 is Consul's."""

    client: AgentProcess
    server: AgentProcess
    consul: AgentProcess


@pytest.fixture(scope="module")
def federation(tmp_path_factory: pytest.TempPathFactory) -> Iterator[CachingAgents]:
    agents = Agents(tmp_path_factory.mktemp("revalidated"))
    config = acls(agent=MASTER) | {"telemetry": {"prometheus_retention_time": "1h"}}
    try:
        others = (
            agents.server(OURS, "s2", datacenter="dc2"),
            agents.server(THEIRS, "s3", datacenter="dc3"),
        )
        server = acl_ready(agents.server(OURS, "s1", **config))
        client = acl_ready(agents.client(OURS, "c1", server, **config))
        for other in others:
            ready(other).put(f"/v1/agent/join/{server.address}?wan=1")
        until(lambda: all(client.get(f"/v1/catalog/nodes?dc={dc}") for dc in ("dc2", "dc3")))
        yield CachingAgents(client, server, others[1])
    finally:
        agents.close()


def outcomes(agent: AgentProcess, target: str) -> set[tuple[int, bytes]]:
    """Returns the distinct statuses and bodies of several reads, some of them concurrent."""
    with ThreadPoolExecutor(2) as pool:
        return set(pool.map(lambda _: agent.request("GET", target)[::2], range(REPEATS)))


def revalidated(agent: AgentProcess) -> int:
    text = agent.request("GET", f"/v1/agent/metrics?format=prometheus&token={MASTER}")[2]
    return sum(map(int, re.findall(rb"\nconsul_http_revalidated (\d+)", text)))


@pytest.mark.parametrize("datacenter", ["dc1", "dc2", "dc3"])
@pytest.mark.parametrize("at", [0, 1], ids=["client", "server"])
def test_short_and_long_values_are_current(
    federation: CachingAgents, at: int, datacenter: str
) -> None:
    agent = federation[at]
    key = f"/v1/kv/k{at}?dc={datacenter}&token={MASTER}"
    target = f"{key}&raw&consistent"
    assert outcomes(agent, target) == {(404, b"")}
    for value in (b"a", b"b", b"c" * 300_000, b"d" * 300_000, b"a"):
        before = revalidated(agent)
        federation.server.put(key, value)
        assert outcomes(agent, target) == {(200, value)}
        assert revalidated(agent) > before
    assert not [line for line in federation.consul.complaints() if "rpc" in line.lower()]


def test_a_change_of_permissions_and_a_restore_show_in_the_next_read(
    federation: CachingAgents,
) -> None:
    client, server, _ = federation
    rules = {"Name": "p", "Rules": 'key "secret" { policy = "read" }'}
    policy = call_json(server, "PUT", "/v1/acl/policy", rules)
    token = call_json(server, "PUT", "/v1/acl/token", {"Policies": [{"Name": "p"}]})
    target = f"/v1/kv/secret?raw&token={token['SecretID']}"
    snapshot = f"/v1/snapshot?token={MASTER}"
    server.put(f"/v1/kv/secret?token={MASTER}", b"old")
    saved = server.request("GET", snapshot)[2]
    server.put(f"/v1/kv/secret?token={MASTER}", b"new")
    assert outcomes(client, target) == {(200, b"new")}
    server.put(snapshot, saved)
    assert outcomes(client, target) == {(200, b"old")}
    for text, status in (("", 403), (rules["Rules"], 200)):
        call_json(server, "PUT", f"/v1/acl/policy/{policy['ID']}", rules | {"Rules": text})
        assert {found for found, _ in outcomes(client, target)} == {status}
    call(server, "DELETE", f"/v1/acl/token/{token['AccessorID']}", None, MASTER)
    assert {found for found, _ in outcomes(client, target)} == {403}
