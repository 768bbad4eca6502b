"""The later settings of routers, splitters, resolvers, ingress gateways and intentions, in real Envoys."""

import json
import ssl
import time
from base64 import urlsafe_b64decode
from collections.abc import Iterator
from typing import Any

import pytest

from proconsul.dev.mesh import call
from proconsul.dev.waiting import equals, until
from proconsul.testing.worlds import AclSpec, Worlds
from tests.e2e.mesh_cases import Case, one_datacenter
from tests.e2e.routing_site import HOST, MODERN, OLD, OWN, PLAIN, Site

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly]


@pytest.fixture(scope="module")
def site(worlds: Worlds, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with one_datacenter(worlds, AclSpec()) as mesh:
        yield Site(mesh, tmp_path_factory.mktemp("routing"))


@pytest.mark.parametrize("path", ["/route", "/split", "/PREFIX", "/ReGeX/a", "/ingress"])
def test_headers_are_changed(site: Site, path: str) -> None:
    client = site.case.client(PLAIN) if path == "/ingress" else site.web.upstreams["api"]
    sent = {"Host": HOST, "x-set": "1", "x-remove": "1"}
    got = until(lambda: call(client, path, headers=sent))["headers"]
    assert (got["x-add"], got["x-set"], got.get("x-remove")) == ("2", "127.0.0.1 5%", None)
    assert client.request("GET", path, headers=sent)[1]["x-response"] == "yes"


def test_other_paths_are_case_sensitive(site: Site) -> None:
    assert "x-add" not in call(site.web.upstreams["api"], "/ROUTE")["headers"]


@pytest.mark.parametrize(
    ("path", "statuses"),
    [
        ("/retry/fails-once", {200}),
        ("/long/fails-once", {500}),
        ("/hangs", {504}),
        ("/short/hangs", {408, 504}),
    ],
)
def test_retries_and_timeouts(site: Site, path: str, statuses: set[int]) -> None:
    assert site.status("moody", path) in statuses


def test_only_the_route_limits_a_quiet_websocket(site: Site) -> None:
    with site.websocket("/long") as long, until(lambda: site.websocket("/short")) as short:
        assert short.recv(1) == b""
        long.sendall(b"hello\n")
        assert long.recv(6) == b"hello\n"
    routes = site.moody.admin.api.get("/config_dump", resource="dynamic_route_configs")
    assert '"idle_timeout": "0s"' in json.dumps(routes)


def test_calls_fail_over_to_the_first_healthy_target(site: Site) -> None:
    until(lambda: {site.web.call("gone") for _ in range(6)}, accept=equals({"v2"}))


@pytest.mark.parametrize(
    ("path", "header"), [("/", "x-user"), ("/?user={}", "x-other"), ("/", "cookie")]
)
def test_each_user_sticks_to_an_instance(site: Site, path: str, header: str) -> None:
    def instances() -> list[str]:
        api = site.web.upstreams["api"]
        return [
            call(api, path.format(user), headers={header: f"user={user}"})["name"]
            for user in range(25)
        ]

    until(lambda: set(instances()), accept=equals({"v1", "v2"}))
    until(lambda: instances() == instances(), accept=equals(True))


def test_balancers_have_their_settings(site: Site) -> None:
    admin = site.web.admin
    assert admin.cluster("api.")["ring_hash_lb_config"]["maximum_ring_size"] == "512"
    assert admin.cluster("moody.")["least_request_lb_config"] == {"choice_count": 3}
    assert admin.cluster("db.")["lb_policy"] == "MAGLEV"
    assert '"hash_policy": [{"source_ip": {}}]' in json.dumps(admin.listener("db:"))
    assert "Max-Age=60; Path=/" in site.web.upstreams["api"].request("GET", "/")[1]["set-cookie"]


def _over_tls(site: Site, context: ssl.SSLContext, port: int, name: str, host: str = HOST) -> Any:
    """Returns the status of a request, the version of TLS, and the cipher suite."""
    with site.case.connect(port) as raw, context.wrap_socket(raw, server_hostname=name) as stream:
        stream.sendall(f"GET / HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
        return stream.recv(4096)[9:12], stream.version(), (stream.cipher() or [""])[0]


def test_ingress_listeners_have_their_own_versions_and_ciphers(site: Site) -> None:
    context = site.case.tls_context()
    until(
        lambda: _over_tls(site, context, OLD, HOST),
        accept=equals((b"200", "TLSv1.2", "ECDHE-ECDSA-AES256-GCM-SHA384")),
    )
    until(lambda: _over_tls(site, context, MODERN, HOST)[:2], accept=equals((b"200", "TLSv1.3")))
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    with pytest.raises(ssl.SSLError, match="PROTOCOL_VERSION"):
        _over_tls(site, context, MODERN, HOST)


def test_listeners_and_services_get_certificates_by_sds(site: Site) -> None:
    context = ssl.create_default_context(cafile=site.certificate)
    until(lambda: _over_tls(site, context, OWN, "localhost")[0], accept=equals(b"200"))
    until(
        lambda: _over_tls(site, context, PLAIN, "localhost", "localhost")[0], accept=equals(b"200")
    )
    assert site.case.client(PLAIN).request("GET", "/", headers={"Host": "localhost"})[0] == 404


def test_limits_of_a_service_override_the_defaults(site: Site) -> None:
    cluster = until(lambda: site.gateway.cluster("moody."))
    limits = cluster["circuit_breakers"]["thresholds"][0]
    check = cluster["outlier_detection"]
    assert [limits[f"max_{key}"] for key in ("connections", "pending_requests", "requests")] == [
        7,
        80,
        6,
    ]
    assert (check["consecutive_5xx"], check["interval"]) == (4, "7s")
    dump = json.dumps(site.gateway.api.get("/config_dump", resource="dynamic_active_clusters"))
    assert all(f'"max_connections": {limit},' in dump for limit in (70, MODERN, OLD))


@pytest.mark.parametrize(
    ("path", "issuer", "claims", "status"),
    [
        ("/", "local", {}, 200),
        ("/", "local", {"exp": int(time.time()) - 120}, 200),
        ("/", "local", {"exp": 1000}, 403),
        ("/", "local", {"aud": "other"}, 403),
        ("/", "local", {"iss": "other"}, 403),
        ("/", "local", {"iss": None}, 403),
        ("/", "forged", {}, 403),
        ("/admin", "local", {"user": {"role": "admin"}}, 200),
        ("/admin", "local", {"user": {"role": "guest"}}, 403),
        ("//%61dmin", "local", {}, 403),
    ],
)
def test_a_token_is_verified(site: Site, path: str, issuer: str, claims: Any, status: int) -> None:
    token = site.issuers[issuer].sign(**claims)
    assert site.status("vault", path, authorization=f"Bearer {token}") == status


@pytest.mark.parametrize(
    ("path", "headers", "status"),
    [
        ("/", {}, 403),
        ("/", {"token": "is {}"}, 200),
        ("/?token={}", {}, 200),
        ("/", {"cookie": "token={}"}, 200),
        ("/admin?token={}", {}, 403),
        ("/?token={}", {"mood": "very EVIL today"}, 403),
        ("/", {"misnamed": "{}"}, 403),
    ],
)
def test_keys_are_downloaded_and_tokens_are_found(
    site: Site, path: str, headers: dict[str, str], status: int
) -> None:
    token = site.issuers["remote"].sign(user={"role": "admin"})
    sent = {name: value.format(token) for name, value in headers.items()}
    assert site.status("vault", path.format(token), **sent) == status


def test_the_application_gets_only_verified_claims(site: Site) -> None:
    def received(**sent: str) -> Any:
        return call(site.web.upstreams["vault"], headers={"x-claims": "forged", **sent})["headers"]

    local = received(authorization=f"Bearer {site.issuers['local'].sign()}")
    assert json.loads(urlsafe_b64decode(local["x-claims"]))["sub"] == "web"
    remote = received(token=f"is {site.issuers['remote'].sign()}")
    assert remote.keys() & {"token", "x-claims"} == {"token"}


def test_new_keys_replace_the_old_ones(site: Site) -> None:
    issuer = site.issuers["local"]
    old = issuer.sign()
    issuer.rotate()
    site.publish_local_keys()
    tokens = [f"Bearer {token}" for token in (old, issuer.sign())]
    until(
        lambda: [site.status("vault", "/", authorization=token) for token in tokens],
        accept=equals([403, 200]),
    )
    until(
        lambda: set(site.vault.admin.stats("total_filter_chains_draining").values()),
        accept=equals({0}),
    )


def test_gateways_balance_and_a_terminating_one_verifies_tokens(site: Site) -> None:
    with Case(site.mesh) as case:
        case.configure("service-resolver", "legacy", LoadBalancer={"Policy": "random"})
        case.configure("terminating-gateway", case.gateway_name, Services=[{"Name": "legacy"}])
        sources = [{"Name": "web", "Action": "allow"}]
        jwt = {"Providers": [{"Name": "remote"}]}
        case.configure("service-intentions", "legacy", JWT=jwt, Sources=sources)
        case.external("legacy", "legacy")
        terminating = case.gateway("terminating", "legacy", Port=site.mesh.port())
        mesh = case.gateway("mesh", Port=site.mesh.port())
        until(
            lambda: site.status("legacy", f"/?token={site.issuers['remote'].sign()}"),
            accept=equals(200),
        )
        assert site.status("legacy", "/") == 403
        until(
            lambda: {admin.cluster("legacy.").get("lb_policy") for admin in (terminating, mesh)},
            accept=equals({"RANDOM"}),
        )
