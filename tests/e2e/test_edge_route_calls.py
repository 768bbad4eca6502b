"""The behaviour of HTTP routes that needs a real agent and the sidecars of backends."""

import socket
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing

import pytest

from proconsul.dev.waiting import Missing, until
from proconsul.mesh.envoy_process.bootstrap import INGRESS_DRAIN_S
from proconsul.testing.worlds import Worlds
from tests.e2e.edge_site import GATEWAY, HTTP_PORT, EdgeSite, listener, running_edge
from tests.support.edge_routes import bearer, provider, rule, token_of

pytestmark = [pytest.mark.peer, pytest.mark.nightly]
BALANCER = "127.0.9.1"


@pytest.fixture(scope="module")
def edge(worlds: Worlds, tmp_path_factory: pytest.TempPathFactory) -> Iterator[EdgeSite]:
    with running_edge(worlds, tmp_path_factory.mktemp("edge")) as edge:
        edge.backend("a")
        edge.configure("gateway-policy", GATEWAY, TrustedProxies=[f"{BALANCER}/32"])
        edge.listen(listener("http", HTTP_PORT))
        edge.route("open", "a", Hostnames=["open.test"])
        edge.wait_for(200, "http://open.test/")
        yield edge
        assert set(edge.admin.stats("update_rejected").values()) == {0}


def test_a_new_token_requirement_applies_to_an_open_connection(edge: EdgeSite) -> None:
    url = "http://open.test/admin"
    with closing(edge.connect(url)) as connection:
        connection.request("GET", "/admin")
        assert b'"name"' in connection.getresponse().read()
        edge.configure("jwt-provider", "p", **provider("p"))
        edge.route("admin", Hostnames=["open.test"], Rules=[rule("/admin", JWT=token_of("p"))])
        edge.wait_for(401, url)
        connection.request("GET", "/admin")
        assert connection.getresponse().status == 401
    assert edge.request(url, bearer("p")).status == 200
    for path in ("//admin", "/x/../admin", "/%61dmin", "/admin%2Fx", "/admin\\x", "/admin#x"):
        assert edge.request(f"http://open.test{path}").status != 200, path
    assert edge.request(url, {"Connection": "upgrade", "Upgrade": "websocket"}).status == 401


def test_a_rate_limit_counts_the_clients_behind_a_trusted_proxy(edge: EdgeSite) -> None:
    url = "http://limited.test/"
    edge.configure("route-policy", "limited", RateLimit={"RequestsPerClient": 1, "Interval": "24h"})
    edge.route("limited", "a", Hostnames=["limited.test"])
    edge.wait_for(429, url)
    assert edge.request(url, {"x-forwarded-for": "192.0.2.9"}).status == 429
    for client, status in (
        ("192.0.2.1", 200),
        ("192.0.2.1", 429),
        ("192.0.2.2", 200),
        ("2001:db8::1", 200),
        ("2001:db8::2", 429),
        ("2001:db8:1::1", 200),
    ):
        assert edge.request(url, {"x-forwarded-for": client}, source=BALANCER).status == status


def test_each_kind_of_failing_backend_fails_only_its_share(edge: EdgeSite) -> None:
    url = "http://shares.test/"
    edge.backend("denied")
    edge.delete("service-intentions", "denied")
    edge.configure("service-defaults", "absent", Protocol="http")
    services = [{"Name": name} for name in ("a", "denied", "absent", "speaks-tcp")]
    edge.route("shares", Hostnames=["shares.test"], Rules=[{"Services": services}])
    assert edge.wait_for(403, url).body == b"RBAC: access denied"
    assert {edge.request(url).status for _ in range(60)} == {200, 403, 500, 503}


def test_a_request_that_reached_no_instance_goes_to_another(edge: EdgeSite) -> None:
    second = edge.backend("a", instance="a2")

    def reaches_second() -> bool:
        if edge.request("http://open.test/").echo["name"] != "a2":
            raise Missing("the first instance responds")
        return True

    until(reaches_second, "a call to the second instance", 60)
    second.application.kill()
    assert {edge.request("http://open.test/", method="POST").status for _ in range(20)} == {200}


def test_streams_outlast_the_default_timeout_and_a_change_of_their_route(edge: EdgeSite) -> None:
    with ExitStack() as stack:
        server = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        server.settimeout(30)
        local = {"LocalServiceAddress": "127.0.0.1", "LocalServicePort": server.getsockname()[1]}
        # The sidecar itself responds for other paths, which shows when it is ready.
        only = {
            "Name": GATEWAY,
            "Permissions": [{"Action": "allow", "HTTP": {"PathExact": "/stream"}}],
        }
        edge.configure("service-defaults", "streams", Protocol="http")
        edge.configure("service-intentions", "streams", Sources=[only])
        edge.mesh.service(edge.host, "streams", proxy=local)
        edge.route("streams", "streams", Hostnames=["streams.test"])
        edge.wait_for(403, "http://streams.test/")
        streams = []
        upgrade = "Connection: upgrade\r\nUpgrade: websocket\r\n"
        for status, headers in ((101, upgrade), (200, "")):
            client = stack.enter_context(socket.create_connection((edge.address, HTTP_PORT), 30))
            client.sendall(f"GET /stream HTTP/1.1\r\nHost: streams.test\r\n{headers}\r\n".encode())
            backend = stack.enter_context(server.accept()[0])
            backend.recv(65536)
            backend.sendall(f"HTTP/1.1 {status} X\r\n{headers}\r\n".encode())
            assert client.recv(65536).startswith(b"HTTP/1.1 %d" % status)
            streams.append((client, backend))
        edge.route("streams", "a", Hostnames=["streams.test"])
        edge.wait_for(200, "http://streams.test/")
        time.sleep(2 * INGRESS_DRAIN_S + 1)
        for client, backend in streams:
            backend.sendall(b"late")
            assert b"late" in client.recv(65536)
