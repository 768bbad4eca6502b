"""Objects of the Kubernetes Gateway API carry calls from another machine, with the unchanged chart."""

import json
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from proconsul.dev import netns
from tests.e2e.typed_machines import Machine
from tests.kubernetes import disruptions, machines
from tests.kubernetes.cluster import Cluster, eventually
from tests.kubernetes.kube_api import Object, has_condition
from tests.kubernetes.release import Release, application, intentions, resource
from tests.support.certs import TestAuthority

pytestmark = [
    pytest.mark.nightly,
    pytest.mark.given("CHART", "CONSUL_K8S", "DATAPLANE", "KUBE_BIN"),
    pytest.mark.xdist_group("kubernetes"),
]

HOST = "shop.example.com"
VERSION = "gateway.networking.k8s.io/v1beta1"
LISTENERS = [
    {"name": "http", "protocol": "HTTP", "port": 8081},
    {"name": "tcp", "protocol": "TCP", "port": 8082},
    {
        "name": "https",
        "protocol": "HTTPS",
        "port": 8444,
        "hostname": HOST,
        "tls": {"certificateRefs": [{"name": "shop"}]},
    },
]
GATEWAY = resource("Gateway", "front", VERSION, gatewayClassName="consul", listeners=LISTENERS)
# consul-k8s 2.0 watches only the gateways with this label.
GATEWAY["metadata"]["labels"] = {"component": "api-gateway"}


def http_route(name: str, prefix: str, backend: str, *filters: Object) -> Object:
    rule = {
        "matches": [{"path": {"type": "PathPrefix", "value": prefix}}],
        "filters": filters,
        "backendRefs": [{"name": backend, "port": 80}],
    }
    parents = [{"name": "front", "sectionName": section} for section in ("http", "https")]
    return resource("HTTPRoute", name, VERSION, parentRefs=parents, rules=[rule])


def reference(item: Object) -> Object:
    return {"group": "consul.hashicorp.com", "kind": item["kind"], "name": item["metadata"]["name"]}


def store_certificate(release: Release, issuer: str) -> str:
    """Returns the arguments with which curl accepts only this certificate."""
    files = TestAuthority(release.cluster.directory, issuer).issue("shop", [HOST])
    data = {"tls.crt": Path(files.certificate).read_text(), "tls.key": Path(files.key).read_text()}
    release.cluster.apply(resource("Secret", "shop", "v1") | {"stringData": data})
    resolve = f"{HOST}:8444:{release.cluster.machine.address}"
    return f"--cacert {files.ca} --resolve {resolve} https://{HOST}:8444"


def wait_for_echo(machine: Machine, target: str, service: str) -> Object:
    """Returns the request as the service has received it."""

    def service_responds() -> Object:
        echo = json.loads(machine.types(f"curl -fsS -m 20 --noproxy '*' {target}"))
        assert echo["name"] == service
        return echo

    return eventually(service_responds)


@pytest.fixture(scope="module")
def release(hosts: list[Machine], machine: Machine, images: Object) -> Iterator[Release]:
    with Cluster(hosts[1]).running(images) as cluster:
        release = Release(cluster)
        release.install_invited(machine, 1)
        for name, protocol in {"web": "http", "api": "http", "db": "tcp"}.items():
            defaults = resource("ServiceDefaults", name, protocol=protocol)
            release.configure(defaults, intentions(name, {"front": "allow"}))
            cluster.apply(*application(name))
        store_certificate(release, "first")
        release.deploy(GATEWAY, http_route("shop", "/", "web"))
        yield release


@pytest.fixture(scope="module")
def address(release: Release, machine: Machine) -> str:
    """The plain listener, once it works."""
    plain = f"{release.cluster.machine.address}:8081"
    wait_for_echo(machine, plain, "web")
    return plain


@pytest.mark.usefixtures("address")
def test_the_objects_report_success(release: Release) -> None:
    def conditions_are_true() -> None:
        gateway = release.stored(GATEWAY)
        for condition in ("Accepted", "Programmed", "Synced", "ConsulAccepted"):
            assert has_condition(gateway, condition), gateway["status"]
        for parent in release.stored(http_route("shop", "/", "web"))["status"]["parents"]:
            for condition in ("Accepted", "ResolvedRefs", "ConsulAccepted"):
                assert has_condition({"status": parent}, condition), parent

    eventually(conditions_are_true)


def test_no_call_fails_while_another_route_comes_and_goes(
    release: Release, machine: Machine, address: str
) -> None:
    retries = resource("RouteRetryFilter", "twice", numRetries=2, retryOnConnectFailure=True)
    timeout = resource("RouteTimeoutFilter", "short", requestTimeout="2s", idleTimeout="10s")
    path = {"type": "ReplacePrefixMatch", "replacePrefixMatch": "/"}
    headers = {"set": [{"name": "x-version", "value": "2"}]}
    route = http_route(
        "api",
        "/v2",
        "api",
        {"type": "URLRewrite", "urlRewrite": {"path": path}},
        {"type": "RequestHeaderModifier", "requestHeaderModifier": headers},
        {"type": "ResponseHeaderModifier", "responseHeaderModifier": headers},
        {"type": "ExtensionRef", "extensionRef": reference(retries)},
        {"type": "ExtensionRef", "extensionRef": reference(timeout)},
    )
    python = netns.command(machine.namespace, [sys.executable])
    with disruptions.calling("machine", python, {address: "web"}):
        release.cluster.apply(retries, timeout, route)
        echo = wait_for_echo(machine, f"{address}/v2/cart", "api")
        assert (echo["path"], echo["headers"]["x-version"]) == ("/cart", "2")
        assert machines.call(machine, f"{address}/v2example") == "web"
        curl = f"curl -si --noproxy '*' {address}/v2"
        assert "x-version: 2" in machine.types(curl)
        assert " 504 " in machine.types(f"{curl} -H 'x-respond-after-ms: 4000'")
        eventually(lambda: assert_entries_are_stable(release))
        release.remove(route)
        wait_for_echo(machine, f"{address}/v2/cart", "web")


def assert_entries_are_stable(release: Release) -> None:
    """consul-k8s writes an entry again and again if it reads something else than it wrote."""
    kinds = ("api-gateway", "http-route", "file-system-certificate")
    before = [release.api().get(f"/v1/config/{kind}") for kind in kinds]
    time.sleep(5)
    assert [release.api().get(f"/v1/config/{kind}") for kind in kinds] == before


@pytest.mark.usefixtures("address")
def test_the_certificate_follows_its_secret(release: Release, machine: Machine) -> None:
    for issuer in ("second", "third"):
        wait_for_echo(machine, store_certificate(release, issuer), "web")


@pytest.mark.usefixtures("address")
def test_a_tcp_route_carries_calls(release: Release, machine: Machine) -> None:
    route = resource(
        "TCPRoute",
        "db",
        "gateway.networking.k8s.io/v1alpha2",
        parentRefs=[{"name": "front", "sectionName": "tcp"}],
        rules=[{"backendRefs": [{"name": "db", "port": 80}]}],
    )
    release.cluster.apply(route)
    wait_for_echo(machine, f"{release.cluster.machine.address}:8082", "db")


def test_an_extension_runs_in_a_pod(release: Release, machine: Machine, address: str) -> None:
    script = 'function envoy_on_request(handle) handle:headers():add("x-lua", "ran") end'
    arguments = {"ProxyType": "connect-proxy", "Listener": "inbound", "Script": script}
    lua = {"name": "builtin/lua", "arguments": arguments}
    release.configure(resource("ServiceDefaults", "web", protocol="http", envoyExtensions=[lua]))
    assert eventually(lambda: wait_for_echo(machine, address, "web")["headers"]["x-lua"]) == "ran"


def test_mesh_why_follows_a_url(release: Release, address: str) -> None:
    assert "web" in release.wait_for_command(f"mesh why http://{address}/cart")


@pytest.mark.usefixtures("address")
def test_a_deleted_gateway_leaves_no_entry(release: Release) -> None:
    def nothing_is_left() -> None:
        for kind in ("api-gateway", "bound-api-gateway"):
            assert not release.api().get(f"/v1/config/{kind}")

    release.remove(GATEWAY)
    eventually(nothing_is_left)
