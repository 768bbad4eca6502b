"""Pebble issues and renews one certificate for the real gateways of two datacenters."""

import ssl
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest

from proconsul.dev import proof
from proconsul.dev.mesh import WAIT_TIMEOUT_S, Mesh
from proconsul.dev.spec import AclSpec, world_spec
from proconsul.dev.waiting import Missing, until
from proconsul.testing.worlds import LoopbackNetwork, Worlds
from tests.e2e.edge_site import HTTP_PORT, HTTPS_PORT, EdgeSite, listener, running_edge
from tests.e2e.mesh_cases import CENTRAL
from tests.support.extension_entries import authz
from tests.support.pebble import Pebble

pytestmark = [pytest.mark.peer, pytest.mark.ci]

LIFETIME_S = 90
TOKEN = "Ab0-_" * 8
PATH = "/.well-known/acme-challenge"
SHOP = "https://shop.test/"
LISTENERS = (
    listener("http", HTTP_PORT),
    listener("https", HTTPS_PORT, {"Kind": "inline-certificate", "Name": "shop"}),
)


def _issuance(edge: EdgeSite) -> Any:
    """Reads the progress in the gateway's own datacenter."""
    api = edge.mesh.world.api(edge.host)
    return api.get("/v1/config/acme-certificate/shop").get("Issuance", {})


def _wait_for_field(edge: EdgeSite, field: str) -> str:
    def read() -> str:
        if field not in (issuance := _issuance(edge)):
            raise Missing(f"no {field} in {issuance}")
        return issuance[field]

    return until(read)


def _trust(ca: Pebble, *edges: EdgeSite) -> None:
    for edge in edges:
        with Path(edge.authority.ca_file).open("a") as roots:
            roots.write(ca.root_pem())


class Callers:
    """Calls each gateway on one lasting connection and on new ones. No call is repeated."""

    def __init__(self, stack: ExitStack, edges: list[EdgeSite]) -> None:
        self._lasting = {edge: stack.enter_context(closing(edge.connect(SHOP))) for edge in edges}
        self.calls = 0
        self.serials = self._call_all()

    def call_until(self, condition: Callable[[], object]) -> None:
        def holds() -> bool:
            if condition():
                return True
            self.serials = self._call_all()
            return False

        # A failed call must fail the test, so no exception means "not yet".
        until(holds, "the certificates change", LIFETIME_S, 0.1, accept=bool, not_yet=())

    def call_until_renewed(self) -> None:
        old = self.serials
        self.call_until(lambda: self.serials.isdisjoint(old))
        assert len(self._call_all()) == 1, "the gateways share one certificate"

    def _call_all(self) -> set[str]:
        serials = set()
        for edge, lasting in self._lasting.items():
            self._call(lasting)
            with closing(edge.connect(SHOP)) as new:
                serials.add(new.sock.getpeercert()["serialNumber"])
                self._call(new)
        return serials

    def _call(self, connection: HTTPConnection) -> None:
        connection.request("GET", "/")
        response = connection.getresponse()
        body = response.read()
        assert response.status == 200, body
        self.calls += 1


def test_challenges_precede_tokens_and_routes_but_only_for_managed_hosts(
    worlds: Worlds, tmp_path: Path
) -> None:
    with (
        running_edge(worlds, tmp_path) as edge,
        Pebble(tmp_path, http_port=HTTP_PORT, resolves_to="") as ca,
    ):
        keys = {"Remote": {"URI": "http://127.0.0.1:1/keys"}}
        edge.configure("jwt-provider", "login", Issuer="login", JSONWebKeySet=keys)
        required = {"JWT": {"Providers": [{"Name": "login"}]}}
        edge.listen(LISTENERS[0] | {"Override": required}, LISTENERS[1])
        edge.configure("service-defaults", "web", Protocol="http")
        edge.route("guarded", "web", on="http", Hostnames=["*.guarded.test"])
        edge.route("shop", "web", on="https", Hostnames=["shop.test"])
        edge.wait_for(401, f"http://a.guarded.test{PATH}/{TOKEN}")
        entry = ca.entry("shop", "shop.test", "a.guarded.test", "unrouted.test")
        edge.mesh.primary.put("/v1/config", entry)
        assert "AAAA records" in _wait_for_field(edge, "LastError")

        expected = f"{TOKEN}.{_issuance(edge)['Thumbprint']}".encode()
        for host in (*entry["Hostnames"], "SHOP.test"):
            assert edge.wait_for(200, f"http://{host}{PATH}/{TOKEN}").body == expected
        assert edge.request(f"http://b.guarded.test{PATH}/{TOKEN}").status == 401
        assert edge.request(f"http://a.guarded.test{PATH}/../../{TOKEN}").status == 404
        assert edge.request(f"http://shop.test.other.test{PATH}/{TOKEN}").status == 404
        for token in ("", "short", f"{TOKEN}<b>", f"{TOKEN}?a", f"{TOKEN}/a", TOKEN * 7):
            assert edge.request(f"http://shop.test{PATH}/{token}").status == 404

        _trust(ca, edge)
        with pytest.raises((ssl.SSLError, ConnectionError)):
            edge.request(SHOP)
        ca.resolve_to(edge.address)
        edge.mesh.primary.put("/v1/config", entry)
        _wait_for_field(edge, "RenewAt")
        edge.wait_for(503, SHOP)  # The certificate is verified, and `web` does not run.
        edge.wait_for(308, "http://shop.test/")
        assert edge.request(f"http://shop.test{PATH}/{TOKEN}").body == expected

        first = {"ProxyType": "api-gateway", "InsertOptions": {"Location": "First"}}
        denies = authz("Grpc", {"URI": "127.0.0.1:1"}, **first)
        edge.configure("service-defaults", "edge", EnvoyExtensions=[denies])
        edge.wait_for(403, "http://a.guarded.test/")
        assert edge.request(f"http://a.guarded.test{PATH}/{TOKEN}").body == expected


@pytest.fixture
def edges(worlds: Worlds, tmp_path: Path) -> Iterator[list[EdgeSite]]:
    with worlds(world_spec(2, acl=AclSpec(), agent_config=CENTRAL), LoopbackNetwork()) as world:
        proof.ready(world, WAIT_TIMEOUT_S)
        mesh = Mesh(world)
        sites = [EdgeSite(mesh, host, tmp_path) for host in world.servers()]
        for site in sites:
            site.backend("web")
        sites[0].listen(*LISTENERS)
        sites[0].route("shop", "web", on="https", Hostnames=["shop.test"])
        for site in sites:
            site.wait_for(404, "http://other.test/")
        yield sites


@pytest.mark.nightly
@pytest.mark.timeout(400)  # It waits for two renewals, a minute apart.
def test_no_call_fails_during_renewals_or_while_the_ca_is_down(
    edges: list[EdgeSite], tmp_path: Path
) -> None:
    primary, secondary = edges
    ca = Pebble(tmp_path, http_port=HTTP_PORT, lifetime_s=LIFETIME_S, resolves_to=secondary.address)
    with ca, ExitStack() as stack:
        _trust(ca, *edges)
        primary.mesh.primary.put("/v1/config", ca.entry("shop", "shop.test"))
        for edge in edges:
            edge.wait_for(200, SHOP)
        callers = Callers(stack, edges)
        ca.resolve_to(primary.address)
        callers.call_until_renewed()

        ca.stop()
        callers.call_until(lambda: "must reach the CA" in _issuance(secondary).get("LastError", ""))
        ca.start()
        _trust(ca, *edges)
        callers.call_until_renewed()
        callers.call_until(lambda: "LastError" not in _issuance(secondary))
        print(f"{callers.calls} calls, and none has failed")
