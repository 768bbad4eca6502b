"""`mesh top`, `mesh why` and Prometheus agree with what the callers of real Envoys have counted."""

import contextlib
import json
import signal
import socket
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import pytest

from proconsul.dev import netns
from proconsul.dev.mesh import WAIT_TIMEOUT_S, Instance, Mesh, upstream
from proconsul.dev.waiting import Missing, until
from proconsul.testing.worlds import AclSpec, Api, running_world, world_spec
from tests.e2e import grpc_ping
from tests.e2e.e2e_support import command
from tests.support import peers

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(600), pytest.mark.ci]

TRAFFIC = "/v1/internal/mesh/traffic"
_GRPC_CALLS = """
import contextlib, grpc, sys
with grpc.insecure_channel(sys.argv[1], [("grpc.enable_http_proxy", 0)]) as channel:
    for method in ["Ping"] * 9 + ["Unimplemented"]:
        with contextlib.suppress(grpc.RpcError):
            channel.unary_unary("/fgrpc.PingServer/" + method)(b"", timeout=10)
"""


class Shop(NamedTuple):
    """`web` runs on a client of dc1, and fails over to `api` in dc2. The viewer asks a client of dc2."""

    mesh: Mesh
    web: Instance
    api: Instance
    viewer: Api
    token: str

    def run(self, *arguments: str) -> tuple[int, str]:
        return command(self.mesh.world, self.api.host, *arguments, f"-token={self.token}")

    def counts(self, send: Callable[[], object], expected: dict[str, tuple[int, int]]) -> None:
        """Sends calls between two looks, and compares (calls, errors) of each `source>service@dc`."""

        def look() -> dict[str, tuple[int, int]]:
            report = self.viewer.get(TRAFFIC)
            window_s = report["WindowSeconds"]
            return {
                name: (round(row["Rate"] * window_s), round(row["Errors"] * window_s))
                for row in report["Calls"]
                if (name := "{Source}>{Destination}@{DestinationDatacenter}".format(**row))
                in expected
                and row["Rate"]
            }

        def attempt() -> None:  # on a slow machine, the calls may not fit into one window
            while look():
                time.sleep(1)
            send()
            time.sleep(1.6)
            found = look()
            if found != {name: pytest.approx(pair, rel=0.1) for name, pair in expected.items()}:
                raise Missing(f"{found} and the gaps {self.viewer.get(TRAFFIC)['Gaps']}")

        until(attempt, f"the report has {expected}", WAIT_TIMEOUT_S)


@pytest.fixture(scope="module")
def shop() -> Iterator[Shop]:
    with running_world(world_spec(2, acl=AclSpec()), ready_s=WAIT_TIMEOUT_S) as world:
        mesh = Mesh(world)
        here, there = world.gateways()
        mesh.configure("proxy-defaults", "global", MeshGateway={"Mode": "local"})
        mesh.configure("service-defaults", "api", Protocol="http")
        mesh.configure("service-defaults", "rpc", Protocol="grpc")
        mesh.configure("service-resolver", "api", Failover={"*": {"Datacenters": ["dc2"]}})
        mesh.intention("*", "api", "allow")
        api = mesh.service(there, "api")
        web = mesh.service(here, "web", *map(upstream, ("api", "web", "absent", "dead", "rpc")))
        dead = {"Kind": "connect-proxy", "Port": 1, "Proxy": {"DestinationServiceName": "dead"}}
        mesh.register(here, {"Name": "dead-proxy", **dead})
        token = mesh.token("viewer")
        web.reaches("api", "api")
        yield Shop(mesh, web, api, world.api(there, WAIT_TIMEOUT_S, token), token)


def send_requests(client: Api, count: int) -> None:
    """The application fails every tenth."""
    for number in range(count):
        with contextlib.suppress(OSError):
            client.request(
                "GET", "/", headers={"x-respond-status": "200" if number % 10 else "500"}
            )


def reads_of(instance: Instance) -> int:
    (count,) = instance.admin.stats(r"^http\.agent_statistics\.downstream_rq_total").values()
    return count


def test_each_call_counts_once_with_the_outcome_that_its_caller_saw(shop: Shop) -> None:
    def send() -> None:
        for name, count in {"api": 50, "web": 5, "absent": 4, "dead": 2}.items():
            send_requests(shop.web.upstreams[name], count)

    expected = {
        "web>api@dc2": (50, 5),
        "web>web@dc1": (5, 5),  # no intention allows it
        "web>absent@dc1": (4, 4),
        "web>dead@dc1": (2, 2),  # each has several attempts
    }
    shop.counts(send, expected)
    assert reads_of(shop.web) > 0
    assert "The calls of dead on dc1-g1 are not counted" in str(shop.viewer.get(TRAFFIC)["Gaps"])


def test_the_socket_serves_only_statistics_and_only_with_the_secret(shop: Shop) -> None:
    bootstrap = shop.web.admin.api.get("/config_dump")["configs"][0]["bootstrap"]
    (listener,) = bootstrap["static_resources"]["listeners"]
    sent = bootstrap["dynamic_resources"]["ads_config"]["grpc_services"][0]["initial_metadata"][-1]
    network: Any = shop.mesh.world.network

    def status(request: str, secret: str = sent["value"]) -> int:
        with netns.entered(network.namespace(shop.web.host)), socket.socket(socket.AF_UNIX) as sock:
            sock.connect(listener["address"]["pipe"]["path"].replace("@", "\0"))
            sock.sendall(
                f"{request} HTTP/1.1\r\nHost: a\r\n{sent['key']}: {secret}\r\n\r\n".encode()
            )
            return int(sock.recv(100).split()[1])

    assert status("GET /stats?filter=none") == 200
    assert status("GET /stats", "guessed") == 404
    for request in ("POST /stats", "POST /quitquitquit", "GET /stats/../config_dump", "GET /certs"):
        assert status(request) == 404


@contextlib.contextmanager
def steady_load(client: Api, threads: int = 4) -> Iterator[list[tuple[float, int, float]]]:
    """Yields the time, status and duration of each response. Each takes 120 ms, and every tenth fails."""
    responses: list[tuple[float, int, float]] = []
    numbers = iter(range(sys.maxsize))
    stopped = threading.Event()

    def send() -> None:
        while not stopped.is_set():
            wanted = "200" if next(numbers) % 10 else "500"
            began = time.monotonic()
            headers = {"x-respond-status": wanted, "x-respond-after-ms": "120"}
            status = client.request("GET", "/", headers=headers)[0]
            responses.append((time.monotonic(), status, time.monotonic() - began))

    senders = [threading.Thread(target=send) for _ in range(threads)]
    for sender in senders:
        sender.start()
    try:
        yield responses
    finally:
        stopped.set()
        for sender in senders:
            sender.join()


@pytest.mark.nightly
def test_mesh_top_is_within_a_tenth_of_a_steady_load(shop: Shop) -> None:
    with steady_load(shop.web.upstreams["api"]) as responses:
        reads = reads_of(shop.web)
        time.sleep(21)  # the leader forgets the samples of earlier tests
        assert reads_of(shop.web) == reads
        report = json.loads(shop.run("mesh", "top", "-service=api", "-format=json")[1])
        since = time.monotonic() - report["WindowSeconds"]
        recent = [row for row in responses if row[0] >= since]
        table = shop.run("mesh", "top")[1]
        status, explanation = shop.run("mesh", "why", "-datacenter=dc1", "web", "api")
    (call,) = report["Calls"]
    true = {
        "Rate": len(recent) / report["WindowSeconds"],
        "Errors": sum(code == 500 for _, code, _ in recent) / report["WindowSeconds"],
        "P50": 1000 * statistics.median(duration_s for _, _, duration_s in recent),
    }
    assert {name: call[name] for name in true} == pytest.approx(true, rel=0.1)
    assert "web (dc1)  api (dc2)" in table
    assert (status, "measured-errors" in explanation) == (3, True)
    time.sleep(2)
    assert shop.run("mesh", "why", "-datacenter=dc1", "web", "api")[0] == 0


@pytest.mark.nightly
def test_grpc_ingress_queries_and_retries_are_counted_after_a_restart(shop: Shop) -> None:
    mesh = shop.mesh
    host = shop.web.host
    grpc_port = mesh.port()
    ingress_port = mesh.port()
    mesh.world.run(host, "grpc", [sys.executable, grpc_ping.__file__, "serve", str(grpc_port)])
    mesh.primary.post("/v1/query", {"Name": "near", "Service": {"Service": "web"}})
    rpc = mesh.service(
        host, "rpc", {**upstream("near"), "DestinationType": "prepared_query"}, Port=grpc_port
    )
    mesh.intention("web", "rpc", "allow")
    mesh.intention("rpc", "web", "allow")
    retried = {
        "Match": {"HTTP": {"PathExact": "/retried"}},
        "Destination": {"NumRetries": 2, "RetryOnStatusCodes": [500]},
    }
    mesh.configure("service-router", "api", Routes=[retried])
    listener = {
        "Port": ingress_port,
        "Protocol": "http",
        "Services": [{"Name": "api", "Hosts": ["*"]}],
    }
    mesh.configure("ingress-gateway", "edge", Listeners=[listener])
    mesh.register(host, {"Kind": "ingress-gateway", "Name": "edge"})
    mesh.envoy(host, "edge", "-proxy-id=edge", token=mesh.token("edge"))
    mesh.restart_sidecar(shop.web)
    shop.web.reaches("api", "api")
    rpc.reaches("near", "web")
    edge = mesh.client(host, ingress_port)
    until(lambda: edge.get("/"), "the ingress gateway works", WAIT_TIMEOUT_S)

    def send() -> None:
        argv = [sys.executable, "-c", _GRPC_CALLS, f"127.0.0.1:{shop.web.upstream_ports['rpc']}"]
        subprocess.run(mesh.world.network.command(host, argv), check=True)
        send_requests(edge, 20)
        send_requests(rpc.upstreams["near"], 3)
        shop.web.upstreams["api"].request("GET", "/retried", headers={"x-respond-status": "500"})

    shop.counts(
        send,
        {
            "web>rpc@dc1": (10, 1),
            "edge>api@dc2": (20, 2),
            "rpc>web@dc1": (3, 0),
            "web>api@dc2": (1, 1),
        },
    )


@pytest.mark.nightly
def test_calls_that_are_abandoned_because_the_application_hangs_are_errors(shop: Shop) -> None:
    address = ("127.0.0.1", shop.web.upstream_ports["api"])
    impatient = Api(
        lambda limit: shop.mesh.world.network.connect(shop.web.host, address, limit), 0.7
    )
    shop.api.application.signal(signal.SIGSTOP)
    try:
        shop.counts(lambda: send_requests(impatient, 3), {"web>api@dc1": (3, 3)})
    finally:
        shop.api.application.signal(signal.SIGCONT)


@pytest.mark.nightly
def test_the_printed_configuration_lets_prometheus_find_all_proxies(shop: Shop) -> None:
    world = shop.mesh.world
    (world.directory / "token").write_text(shop.token + "\n")
    flags = (f"-credentials-file={world.directory}/token", "-http-addr=127.0.0.1:8500")
    (world.directory / "prometheus.yml").write_text(shop.run("mesh", "scrape-config", *flags)[1])
    send_requests(shop.web.upstreams["api"], 30)
    (errors,) = shop.web.admin.stats(r"zone\..*api\.default\.dc2\.upstream_rq_5xx").values()
    argv = [
        peers.prometheus(),
        f"--config.file={world.directory}/prometheus.yml",
        f"--storage.tsdb.path={world.directory}/tsdb",
        "--web.listen-address=127.0.0.1:9090",
    ]
    prometheus = world.run(shop.api.host, "prometheus", argv)

    def has_result(query: str) -> None:
        def attempt() -> None:
            response = shop.mesh.client(shop.api.host, 9090).get("/api/v1/query", query=query)
            if not response["data"]["result"]:
                raise Missing("no result")

        until(attempt, f"Prometheus has {query}", WAIT_TIMEOUT_S, 0.5)

    has_result('sum(proconsul_mesh_proxy_up{consul_source_service=~"web|api|mesh-gateway"}) == 4')
    has_result('proconsul_mesh_proxy_up{consul_source_service="dead"} == 0')
    has_result('envoy_cluster_upstream_cx_rx_bytes_total{consul_source_service="mesh-gateway"} > 0')
    labels = 'consul_source_service="web",consul_failover_target="api.default.dc2"'
    has_result(
        f'envoy_cluster_zone_upstream_rq_xx{{{labels},envoy_response_code_class="5"}} == {errors}'
    )
    has_result(
        f"histogram_quantile(0.5, envoy_cluster_zone_upstream_rq_time_bucket{{{labels}}}) > 0"
    )
    prometheus.kill()
