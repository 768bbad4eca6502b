"""Ordinary calls whose fate depends on more than one exchange: on reused connections, and other instances."""

import asyncio
import socket
from collections.abc import Iterator

import pytest

from proconsul.dev import netns
from proconsul.dev.waiting import equals, until
from proconsul.testing.worlds import Worlds
from tests.e2e.exchanges.cases import Exchange
from tests.e2e.exchanges.comparison import SERVICES, compare, prepare
from tests.e2e.exchanges.ends import Ends, summary_of
from tests.e2e.exchanges.topology import EDGE, Topology, running_topology

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def running(worlds: Worlds) -> Iterator[Topology]:
    with running_topology(worlds, SERVICES[:3], ("sidecars", "peer", EDGE)) as topology:
        yield topology


@pytest.fixture
def topology(running: Topology) -> Topology:
    prepare(running)
    return running


@pytest.mark.parametrize("protocol", ["TCP", "HTTP/1.1", "gRPC"])
def test_a_peer_does_not_call_an_instance_in_maintenance(topology: Topology, protocol: str) -> None:
    case = Exchange("peer", protocol)
    agent = topology.world.api(topology.homes[0])
    path = f"/v1/agent/service/maintenance/{case.service}"
    agent.put(path, enable="true")
    try:
        until(lambda: "got 0 requests" in "".join(compare(topology, [case])), accept=equals(True))
    finally:
        agent.put(path, enable="false")


@pytest.mark.parametrize("dead", ["application", "sidecar"])
def test_no_upload_is_lost_or_repeated_while_one_of_two_instances_is_dead(
    topology: Topology, dead: str
) -> None:
    home = topology.homes[0]
    mesh = topology.mesh
    service = {"Name": "http", "ID": dead, "Port": mesh.port()}
    if dead == "application":
        topology.start_sidecar(mesh, home, service)
    else:
        unnoticed = {"Port": mesh.port(), "Checks": [{"Name": "alias", "AliasService": dead}]}
        mesh.register(home, {**service, "Connect": {"SidecarService": unnoticed}})
    try:
        until(lambda: topology.admins[EDGE].health("http."), accept=equals({"HEALTHY": 2}))
        cases = [
            Exchange(path, protocol, size=size)
            for path in topology.paths
            for protocol in ("HTTP/1.1", "HTTP/2 to HTTP/1")
            for size in ("100 kB", "1 MB")
        ]
        assert not compare(topology, cases * 8, concurrency=2)
    finally:
        topology.world.api(home).put(f"/v1/agent/service/deregister/{dead}")
        until(lambda: topology.admins[EDGE].health("http."), accept=equals({"HEALTHY": 1}))


def test_the_sidecar_closes_an_idle_connection_before_the_application_does(
    topology: Topology,
) -> None:
    with netns.entered(topology.namespace(topology.homes[0])):
        listener = socket.create_server(("127.0.0.1", SERVICES[0].port))
    with listener, topology.entrance("sidecars", "http").connect() as caller:
        caller.sendall(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
        with listener.accept()[0] as application:
            application.recv(1 << 16)
            application.sendall(b"HTTP/1.1 204 No Content\r\n\r\n")
            assert caller.recv(1 << 16).startswith(b"HTTP/1.1 204")
            application.settimeout(2)  # This is gunicorn's keep-alive timeout.
            assert application.recv(1) == b""


async def test_slow_readers_do_not_hold_up_other_streams_of_their_connection(
    topology: Topology,
) -> None:
    ends = Ends(topology)
    fast = Exchange(EDGE, "gRPC", "GET", size="20 MB")
    async with ends.serving():
        slow = [ends.run(fast._replace(reader="slow"), EDGE, 20) for _ in range(8)]
        records = await asyncio.gather(*slow, ends.run(fast, EDGE, 20))
    assert records[-1].response.body == summary_of(20_000_000)
