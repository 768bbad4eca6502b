"""A datacenter of Consul whose API gateway carries calls becomes ours, and goes back.

The gateway's Envoy outlives both changes of its agent. After each step a route is added and deleted,
so every mixture of leader, followers and the gateway's agent has to bind routes.
"""

import http.client
import json
import ssl
import subprocess
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from proconsul.dev.mesh import Mesh
from proconsul.dev.spec import GRPC_PORT, HTTP_PORT, AclSpec, DatacenterSpec, Host, WorldSpec
from proconsul.dev.waiting import WAIT_TIMEOUT_S, until
from proconsul.dev.world import World
from proconsul.testing.worlds import Worlds
from tests.e2e.deployments import CURRENT, OURS
from tests.e2e.e2e_support import leader_of, settles
from tests.e2e.migration_steps import replace
from tests.support.certs import TestAuthority
from tests.support.edge_entries import (
    gateway,
    http_route,
    inline_certificate,
    listener,
    protocol,
    rule,
    tcp_route,
)

pytestmark = [
    pytest.mark.netns,
    pytest.mark.peer,
    pytest.mark.timeout(1800),
    pytest.mark.nightly,
    pytest.mark.given("CONSUL"),
]

HOSTNAME = "shop.test"
PLAIN = 8080
TLS = 8081
TCP = 8082
BACKENDS = {PLAIN: "web", TLS: "web", TCP: "db"}
_CONFIG = {
    "performance": {"leave_drain_time": "1s"},
    "autopilot": {"server_stabilization_time": "1s"},
    "ports": {"http": HTTP_PORT, "grpc": GRPC_PORT, "grpc_tls": -1},
}
_GATEWAY_RULES = """
mesh = "read"
agent_prefix "" { policy = "read" }
node_prefix "" { policy = "read" }
service_prefix "" { policy = "read" }
service "edge" { policy = "write" }
"""


class MigratingGateway:
    """A gateway on one client, and its two backends on the other."""

    def __init__(self, world: World, directory: Path) -> None:
        self.world = world
        self.mesh = Mesh(world)
        self.host, self.backend_host = world.clients()
        self.api = world.api(self.backend_host)
        self._numbers = count()
        files = TestAuthority(directory).issue("site", [HOSTNAME])
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._tls.load_verify_locations(files.ca)
        for entry in (
            protocol("web"),
            inline_certificate("site", files),
            gateway(
                listener("plain", PLAIN),
                listener("tls", TLS, "site"),
                listener("tcp", TCP, Protocol="tcp"),
            ),
            http_route("shop", rule("web", prefix="/shop"), Hostnames=[HOSTNAME]),
            tcp_route("db", "db"),
        ):
            self.api.put("/v1/config", entry)
        for name in ("web", "db"):
            sources = [{"Name": "edge", "Action": "allow"}]
            self.mesh.configure("service-intentions", name, Sources=sources)
            self.mesh.service(self.backend_host, name)
        self.api.put("/v1/acl/policy", {"Name": "edge", "Rules": _GATEWAY_RULES})
        token = json.loads(self.api.put("/v1/acl/token", {"Policies": [{"Name": "edge"}]}))
        self._token = token["SecretID"]
        self.start_envoy()

    def start_envoy(self) -> None:
        """Runs `connect envoy` of the program that the gateway's host has now."""
        flags = ("-gateway=api", "-register", "-service=edge", f"-address={self.host.lan}:8444")
        name = f"edge-{next(self._numbers)}"
        self.envoy, self.admin = self.mesh.envoy(self.host, name, *flags, token=self._token)
        settles(self.check_calls)

    def call(self, port: int, path: str = "/shop") -> str:
        """Returns the name of the backend, or else the status or the error."""
        try:
            with closing(http.client.HTTPConnection(HOSTNAME)) as connection:
                sock = self.world.network.connect(self.host, (self.host.lan, port), 20)
                connection.sock = (
                    self._tls.wrap_socket(sock, server_hostname=HOSTNAME) if port == TLS else sock
                )
                connection.request("GET", path)
                response = connection.getresponse()
                return str(
                    json.load(response)["name"] if response.status == 200 else response.status
                )
        except (OSError, http.client.HTTPException) as error:
            return repr(error)

    def check_calls(self) -> None:
        assert {port: self.call(port) for port in BACKENDS} == BACKENDS

    def check_routes_change(self) -> None:
        name = f"new-{next(self._numbers)}"
        route = http_route(name, rule("web", prefix=f"/{name}"), Hostnames=[HOSTNAME])
        path = f"/v1/config/http-route/{name}"

        def is_served() -> None:
            conditions = self.api.get(path)["Status"]["Conditions"] or ()
            assert {row["Reason"] for row in conditions} == {"Accepted", "Bound"}
            assert self.call(TLS, f"/{name}") == "web"

        def is_gone() -> None:
            assert self.call(TLS, f"/{name}") == "404"
            assert name not in str(self.api.get("/v1/config/bound-api-gateway/edge"))

        until(lambda: self.api.put("/v1/config", route), "the route is written")
        settles(is_served)
        until(lambda: self.api.delete(path), "the route is deleted")
        settles(is_gone)
        assert not any(self.admin.stats("update_rejected").values())

    @contextmanager
    def no_call_fails(self, *, reopens_tcp: bool) -> Iterator[None]:
        """The programs name a TCP listener differently, so a change of the agent reopens its port."""
        results: Counter[tuple[int, str]] = Counter()
        ended = threading.Event()

        def call_until_ended() -> None:
            while not ended.wait(0.05):
                results.update((port, self.call(port)) for port in BACKENDS)

        with ThreadPoolExecutor(1) as pool:
            calls = pool.submit(call_until_ended)
            try:
                yield
            finally:
                ended.set()
            calls.result()
        print(f"[measured]   {dict(results)}")
        for port, result in list(results):
            if reopens_tcp and port == TCP and result.startswith("Connection"):
                del results[port, result]
        assert set(results) == set(BACKENDS.items()), results

    def entries(self) -> list[Any]:
        kinds = ("api-gateway", "http-route", "tcp-route", "inline-certificate")
        return [row | {"Hash": 0} for kind in kinds for row in self.api.get(f"/v1/config/{kind}")]


def test_a_gateway_becomes_ours_and_goes_back(worlds: Worlds, tmp_path: Path) -> None:
    datacenter = DatacenterSpec("dc1", servers=3, gateways=0, software=CURRENT, clients=2)
    with worlds(
        WorldSpec((datacenter,), log_level="INFO", acl=AclSpec(), agent_config=_CONFIG)
    ) as world:
        edge = MigratingGateway(world, tmp_path)
        before = edge.entries()
        differences = settles(lambda: _check_migration(world))
        assert differences["A route's prefix matches whole segments"] == ["http-route/shop"]
        for software, partial_segment in ((OURS, "404"), (CURRENT, "web")):
            for host in (*world.servers(), edge.host):
                with edge.no_call_fails(reopens_tcp=host is edge.host):
                    replace(world, host, software)
                    if host.is_server:
                        _let_lead(world, host)
                    edge.check_routes_change()
            assert edge.call(PLAIN, "/shopping") == partial_segment
            # The only instances of the backends are missing while their own agent is away.
            replace(world, edge.backend_host, software)
            settles(edge.check_calls)
            edge.envoy.kill()
            edge.start_envoy()
        assert edge.entries() == before


def _let_lead(world: World, server: Host) -> None:
    api = world.api(server)
    node_id = api.get("/v1/agent/self")["Config"]["NodeID"]

    def leads() -> None:
        if leader_of(world, "dc1") is not server:
            api.request("POST", f"/v1/operator/raft/transfer-leader?id={node_id}")
        assert leader_of(world, "dc1") is server

    settles(leads)


def _check_migration(world: World) -> dict[str, list[str]]:
    """Returns the differences in the report of `migrate check`, whose verdict must be `safe`."""
    assert world.spec.acl is not None
    server = world.servers()[0]
    config = world.directory / server.label / "agent.json"
    flags = (f"-token={world.spec.acl.master}", f"-config-file={config}", "-format=json")
    argv = world.network.command(server, [*world.programs.proconsul(), "migrate", "check", *flags])
    done = subprocess.run(argv, capture_output=True, text=True, timeout=WAIT_TIMEOUT_S, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return {row["Difference"]: row["Entries"] for row in json.loads(done.stdout)["Differences"]}
