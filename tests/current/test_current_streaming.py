"""Agents of a current Consul subscribe to our servers, with TLS and default deny."""

import json
import os
import signal
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from proconsul.dev import proof
from proconsul.dev.api import Api, HttpStatusError
from proconsul.dev.spec import AclSpec, DatacenterSpec, WorldSpec
from proconsul.dev.world import World
from proconsul.testing.worlds import Worlds
from tests.e2e.deployments import CONFIG, CURRENT, OURS, THEIRS
from tests.interop.agent_support import Agents, current, ready, until, version_of
from tests.interop.quorum_support import MixedQuorum
from tests.support.streaming_samples import (
    LATER_RECORDING,
    RECORDING,
    assert_same_events,
    record,
    record_later,
)

pytestmark = [
    pytest.mark.netns,
    pytest.mark.peer,
    pytest.mark.timeout(600),
    pytest.mark.asyncio_loop,
    pytest.mark.nightly,
    pytest.mark.given("CONSUL"),
]


async def test_rows_are_encoded_as_consul_does(tmp_path: Path) -> None:
    agents = Agents(tmp_path)
    is_recording = bool(os.environ.get("PROCONSUL_RECORD"))
    try:
        server = ready(agents.server(current(), "s1"))
        legacy = {"SourceName": "a", "DestinationName": "z", "Action": "allow", "Meta": {"a": "b"}}
        until(lambda: server.request("POST", "/v1/connect/intentions", legacy)[0] == 200)
        recording = await record((server.address, 8300), server.put, 4 if is_recording else 50)
    finally:
        agents.close()
    if is_recording:
        RECORDING.write_text(json.dumps(recording, indent=1) + "\n")
    for kind, recorded in recording.items():
        assert_same_events(kind, recorded)


async def test_later_fields_are_encoded_as_consul_2_does(tmp_path: Path) -> None:
    if version_of(current()) < (2, 0):
        pytest.skip("this Consul lacks the later fields")
    agents = Agents(tmp_path)
    try:
        server = ready(agents.server(current(), "s1"))
        recording = await record_later((server.address, 8300), server.put)
    finally:
        agents.close()
    if os.environ.get("PROCONSUL_RECORD"):
        LATER_RECORDING.write_text(json.dumps(recording, indent=1) + "\n")
    for kind, rows in recording.items():
        for recorded in rows:
            assert_same_events(kind, recorded)


def test_each_program_takes_the_leadership_from_the_other(tmp_path: Path) -> None:
    agents = Agents(tmp_path)
    try:
        cluster = MixedQuorum(agents, "oc")
        for _ in range(2):
            leader = cluster.leader()
            follower = next(server for server in cluster.servers if server is not leader)
            until(lambda f=follower: len(f.get("/v1/health/service/consul?passing")) == 2)
            status, _, body = follower.request("POST", "/v1/operator/raft/transfer-leader")
            assert status == 200, body
            until(lambda f=follower: cluster.leader() is f)
    finally:
        agents.close()


@pytest.fixture(scope="module")
def world(worlds: Worlds) -> Iterator[World]:
    """Our dc1 with a current client, a current dc2, and dc3 of Consul 1.8, connected only by gateways."""
    datacenters = (
        DatacenterSpec("dc1", software=OURS, clients=1),
        DatacenterSpec("dc2", software=CURRENT),
        DatacenterSpec("dc3", software=THEIRS),
    )
    with worlds(
        WorldSpec(datacenters, agent_config=CONFIG, log_level="INFO", acl=AclSpec())
    ) as world:
        client = world.host("dc1-c1")
        world.kill_host(client)
        world.become(client, CURRENT)
        world.start_agent(client)
        proof.whole(world)
        yield world


def admin(world: World, datacenter: str = "dc1") -> Api:
    return world.api(world.servers(datacenter)[0], 60)


class Watcher:
    """Follows a new service with a token that may read nothing else. Its first instance is on node `a`."""

    def __init__(
        self, world: World, service: str, host: str = "dc1-c1", datacenter: str = "dc1"
    ) -> None:
        self.service = service
        self.datacenter = datacenter
        self.owner = admin(world, datacenter)
        rules = f"""service "{service}" {{ policy = "read" }}
            node_prefix "" {{ policy = "read" }}
            node "hidden" {{ policy = "deny" }}"""
        admin(world).put("/v1/acl/policy", {"Name": service, "Rules": rules})
        self.token = json.loads(
            admin(world).put("/v1/acl/token", {"Policies": [{"Name": service}]})
        )
        until(lambda: self.token["AccessorID"] in str(self.owner.get("/v1/acl/tokens")))
        until(lambda: service in str(self.owner.get("/v1/acl/policies")))
        self.api = world.api(world.host(host), 40, self.token["SecretID"])
        self.index = 1
        self.register("a")
        self.register("hidden")
        assert self.next() == ["a"]

    def register(self, node: str, *tags: str) -> None:
        service = {"Service": self.service, "Tags": tags}
        self.owner.put(
            "/v1/catalog/register", {"Node": node, "Address": "10.0.0.1", "Service": service}
        )

    def next(self, wait: str = "5m") -> list[str]:
        """Returns the nodes of the next blocking query."""
        path = (
            f"/v1/health/service/{self.service}?dc={self.datacenter}&index={self.index}&wait={wait}"
        )
        status, headers, body = self.api.request("GET", path)
        assert status == 200, body
        assert headers["X-Consul-Query-Backend"] == "streaming"
        self.index = int(headers["X-Consul-Index"])
        return [row["Node"]["Node"] for row in json.loads(body)]


@pytest.mark.parametrize(
    ("host", "datacenter"),
    [("dc1-c1", "dc1"), ("dc1-c1", "dc2"), ("dc1-c1", "dc3"), ("dc2-g1", "dc1")],
)
def test_a_watcher_follows_changes_until_its_token_is_deleted(
    world: World, host: str, datacenter: str
) -> None:
    watcher = Watcher(world, f"{host}-{datacenter}", host, datacenter)
    assert watcher.next("100ms") == ["a"]
    watcher.register("b")
    assert watcher.next() == ["a", "b"]
    watcher.owner.put("/v1/catalog/deregister", {"Node": "a", "ServiceID": watcher.service})
    assert watcher.next() == ["b"]
    admin(world).delete(f"/v1/acl/token/{watcher.token['AccessorID']}")

    def has_lost_its_rows() -> bool:
        if datacenter != "dc1":  # Consul checks the token when the blocking query returns
            watcher.register("hidden", str(time.monotonic()))
        try:
            return not watcher.next("100ms")
        except AssertionError as error:
            return "ACL not found" in str(error)

    until(has_lost_its_rows)


def test_an_unknown_datacenter_is_an_error_and_not_an_empty_list(world: World) -> None:
    with pytest.raises(HttpStatusError, match="No path to datacenter"):
        world.api(world.host("dc1-c1")).get("/v1/health/service/web", dc="dc9", index=1, wait="3s")


def test_a_paused_client_catches_up_with_more_than_one_message_holds(world: World) -> None:
    watcher = Watcher(world, "large")
    process = world.agent(world.host("dc1-c1"))
    process.signal(signal.SIGSTOP)
    try:
        for number in range(100):
            watcher.register(f"n{number}", *["x" * 200] * 500)
    finally:
        process.signal(signal.SIGCONT)
    while len(nodes := watcher.next()) < 101:
        assert "a" in nodes
    for number in range(100):
        watcher.owner.put("/v1/catalog/deregister", {"Node": f"n{number}"})


def test_the_other_methods(world: World) -> None:
    api = world.api(world.host("dc1-c1"))
    assert api.get("/v1/peerings") == []
    with pytest.raises(HttpStatusError, match="is not a valid peer name"):
        api.post("/v1/peering/token", {"PeerName": "A"})
    with pytest.raises(HttpStatusError, match="nobody"):
        api.post("/v1/operator/raft/transfer-leader", None, id="nobody")
    with pytest.raises(
        HttpStatusError, match="Permission denied"
    ):  # our server calls Consul's by gRPC
        world.api(world.host("dc1-s1"), token="").post(
            "/v1/operator/raft/transfer-leader", None, dc="dc2"
        )
    for datacenter, error in ("dc2", "cannot find peer"), ("dc3", "can't find method"):
        with pytest.raises(HttpStatusError, match=error):
            admin(world).post("/v1/operator/raft/transfer-leader", None, dc=datacenter)


def test_a_restore_wakes_a_watcher_and_never_empties_its_list(world: World) -> None:
    watcher = Watcher(world, "restored")
    saved = watcher.owner.request("GET", "/v1/snapshot")[2]
    watcher.register("b")
    assert watcher.next() == ["a", "b"]
    before = watcher.index
    with ThreadPoolExecutor() as pool:
        restore = pool.submit(watcher.owner.request, "PUT", "/v1/snapshot", saved)
        while not restore.done():
            assert "a" in watcher.next("1ms")
        assert restore.result()[0] == 200
    watcher.index = before
    assert watcher.next() == ["a"]


def test_a_watcher_keeps_its_list_while_the_server_restarts(world: World) -> None:
    watcher = Watcher(world, "restarted")
    server = world.host("dc1-s1")
    world.kill_host(server)
    world.start_agent(server)
    seen: list[list[str]] = []

    def sees_a_new_instance() -> bool:
        seen.append(watcher.next("100ms"))
        watcher.register("b")
        return "b" in seen[-1]

    until(sees_a_new_instance)
    assert all("a" in nodes for nodes in seen)
