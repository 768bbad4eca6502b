"""Calls through real gateways reach the selected instance, and their responses arrive whole."""

import http.client
import json
import socket
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from proconsul.dev import proof
from proconsul.dev.mesh import Instance, Mesh, call, upstream
from proconsul.dev.waiting import equals, until
from proconsul.mesh.envoy.pools import POOL_HINT
from proconsul.mesh.envoy.profile import HTTP1_LINGER_S
from proconsul.testing.worlds import Worlds, world_spec

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(360)]
BODY_BYTES = 4 << 20
PAUSE_AT_BYTES = range(BODY_BYTES // 8, BODY_BYTES, BODY_BYTES // 12)
"""One of the readers pauses while the called proxy holds the end of its response."""


@pytest.fixture(scope="module")
def mesh(worlds: Worlds) -> Iterator[Mesh]:
    with worlds(world_spec(2)) as world:
        for name in ("dc1-g1", "dc2-g1", "dc2-s1"):
            buffers = [f"net.ipv4.tcp_{way}mem=4096 16384 65536" for way in "rw"]
            argv = world.network.command(world.host(name), ["sysctl", "-qw", *buffers])
            subprocess.run(argv, check=True)
        proof.whole(world)
        yield Mesh(world)


def test_a_query_for_the_primary_never_reaches_the_replica(mesh: Mesh) -> None:
    world = mesh.world
    there = world.host("dc2-s1")
    here = world.host("dc1-g1")
    mesh.service(there, "db", instance="primary", Tags=["primary"])
    selection = {"Service": "db", "Tags": ["primary"], "Failover": {"Datacenters": ["dc2"]}}
    created = json.loads(mesh.primary.post("/v1/query", {"Name": "writes", "Service": selection}))
    by_query = {**upstream("writes", mode="local"), "DestinationType": "prepared_query"}
    web = mesh.service(here, "web", by_query, upstream("db", "dc2", "local"))
    port = mesh.port()
    address = "http://{}:{}".format(*world.network.ports(here).http)
    proxy = {"Upstreams": [{**by_query, "LocalBindPort": port}]}
    mesh.register(here, {"Name": "job", "Port": 1, "Connect": {"SidecarService": {"Proxy": proxy}}})
    flags = ["-sidecar-for=job", f"-http-addr={address}"]
    world.run(
        here, "built-in", [*world.programs.command(here.software), "connect", "proxy", *flags]
    )
    remote = mesh.service(here, "direct", {**by_query, "MeshGateway": {"Mode": "remote"}})
    callers = web.upstreams["writes"], remote.upstreams["writes"], mesh.client(here, port)
    for caller in callers:
        assert until(lambda api=caller: call(api))["name"] == "primary"

    mesh.service(there, "db", instance="replica", Tags=["replica"])
    web.reaches("db", "replica")
    assert {call(caller)["name"] for caller in callers * 10} == {"primary"}

    _, outside = mesh.application(there, "outside")
    mesh.register(there, {"Name": "db", "ID": "outside", "Address": "127.0.0.1", "Port": outside})
    gateway = {"Kind": "terminating-gateway", "Name": "exit", "Port": mesh.port()}
    mesh.register(there, gateway | {"Meta": {"kind": "external"}})
    mesh.configure("terminating-gateway", "exit", Services=[{"Name": "db"}])
    mesh.envoy(there, "exit", "-proxy-id=exit")
    selection |= {"Tags": [], "ServiceMeta": {"kind": "external"}}
    mesh.primary.put(f"/v1/query/{created['ID']}", {"Name": "writes", "Service": selection})
    for caller in callers:
        until(lambda api=caller: call(api)["name"], accept=equals("outside"))


def download(connection: http.client.HTTPConnection, pause_at_bytes: int) -> int:
    """Returns how many bytes of a large response are missing. The reader pauses once."""
    connection.request("POST", "/", b"x" * BODY_BYTES)
    response = connection.getresponse()
    assert response.status == 200
    missing = int(response.headers["Content-Length"]) - len(response.read(pause_at_bytes))
    time.sleep(3 * HTTP1_LINGER_S)
    while chunk := response.read(1 << 16):
        missing -= len(chunk)
    return missing


def dump(instance: Instance, resource: str) -> str:
    return json.dumps(instance.admin.api.get("/config_dump", resource=resource))


def test_slow_readers_get_whole_responses_when_access_logs_are_switched_on(mesh: Mesh) -> None:
    world = mesh.world
    mesh.configure("service-defaults", "files", Protocol="http")
    files = mesh.service(world.host("dc2-s1"), "files")
    reader = mesh.service(world.host("dc1-g1"), "reader", upstream("files", "dc2", "local"))
    reader.reaches("files", "files")
    until(lambda: POOL_HINT in dump(reader, "dynamic_active_clusters"), timeout_s=60, accept=bool)

    def read(pause_at_bytes: int) -> int:
        connection = http.client.HTTPConnection("files")
        address = ("127.0.0.1", reader.upstream_ports["files"])
        connection.sock = world.network.connect(reader.host, address, 60)
        with connection.sock:
            connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65536)
            losses = (download(connection, pause_at_bytes) for _ in range(4))
            return next(filter(None, losses), 0)

    with ThreadPoolExecutor(len(PAUSE_AT_BYTES)) as readers:
        results = readers.map(read, PAUSE_AT_BYTES)
        time.sleep(2 * HTTP1_LINGER_S)
        mesh.configure("proxy-defaults", "global", AccessLogs={"Enabled": True})
        until(lambda: "access_log" in str(files.admin.listener("public")), accept=bool)
        assert list(results) == [0] * len(PAUSE_AT_BYTES)
    assert "response_code" in files.envoy.log.read_text()
