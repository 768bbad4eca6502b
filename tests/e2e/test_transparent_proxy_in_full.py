"""Each setting of transparent proxies, as curl notices it."""

from pathlib import Path

import pytest

from proconsul.dev import netns
from proconsul.dev.api import HttpStatusError
from proconsul.dev.spec import Host
from proconsul.dev.waiting import equals, until
from proconsul.testing.worlds import DatacenterSpec, Worlds
from tests.e2e.transparent_deployment import REFUSED, TransparentServices, spec

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(600), pytest.mark.nightly]


def test_each_setting_changes_the_traffic(worlds: Worlds, tmp_path: Path) -> None:
    with worlds(spec(DatacenterSpec("dc1", clients=2))) as world:
        defaults = {"Mode": "transparent", "TransparentProxy": {"OutboundListenerPort": 15002}}
        entry = {"Kind": "proxy-defaults", "Name": "global", **defaults}
        world.api(world.host("dc1-s1")).put("/v1/config", entry)
        deployment = TransparentServices(world)
        _inbound(deployment)
        _routes_and_manual_addresses(deployment)
        _destinations(deployment, tmp_path)
        _exclusions(deployment)


def _inbound(deployment: TransparentServices) -> None:
    mesh = deployment.mesh
    world = deployment.world
    gets = deployment.gets
    host = world.host("dc1-c2")
    stranger = world.host("dc1-s1")
    port = deployment.outsider(host, "open")
    mesh.service(host, "api", proxy={"LocalServicePort": port})
    mesh.intention("web", "api", "allow")
    url = f"http://{host.lan}:{port}"
    direct = {"DialedDirectly": True}
    gets("open", url, host=stranger)
    deployment.redirect(host, "api")
    gets("open", "http://api.virtual.consul")
    assert "15002" in deployment.curl("http://" + _admin(deployment) + "/listeners")
    assert deployment.curl(url, host=stranger) == deployment.curl(url) == REFUSED
    with pytest.raises(HttpStatusError, match="AllowEnablingPermissiveMutualTLS"):
        mesh.configure("service-defaults", "api", MutualTLSMode="permissive")
    mesh.configure("mesh", "mesh", AllowEnablingPermissiveMutualTLS=True)
    mesh.configure("service-defaults", "api", MutualTLSMode="permissive")
    gets("open", url, host=stranger)
    gets("open", "http://api.virtual.consul")
    mesh.configure("service-defaults", "api", TransparentProxy=direct)
    gets(REFUSED, url, host=stranger)
    gets("open", url)
    mesh.configure("service-defaults", "api", TransparentProxy=direct, MutualTLSMode="permissive")
    gets("open", url, host=stranger)
    gets("open", url)


def _admin(deployment: TransparentServices) -> str:
    argv = deployment.web.envoy.argv
    return argv[argv.index("-admin-bind") + 1]


def _routes_and_manual_addresses(deployment: TransparentServices) -> None:
    mesh = deployment.mesh
    for name in ("api", "front"):
        mesh.configure("service-defaults", name, Protocol="http")
    route = {"Match": {"HTTP": {"PathPrefix": "/api"}}, "Destination": {"Service": "api"}}
    mesh.configure("service-router", "front", Routes=[route])
    mesh.intention("web", "front", "allow")
    deployment.gets("open", "http://front.virtual.consul/api")
    assert deployment.curl("http://front.virtual.consul/") == REFUSED
    manual = {"Service": "api", "ManualVIPs": ["10.96.0.7"]}
    mesh.primary.put("/v1/internal/service-virtual-ip", manual)
    deployment.gets("open", "http://10.96.0.7")


def _destinations(deployment: TransparentServices, directory: Path) -> None:
    mesh = deployment.mesh
    gets = deployment.gets
    host = deployment.world.host("dc1-g1")
    _give_name(deployment, host, "outside.test")
    port = deployment.outsider(host, "outside")
    tls_port = mesh.port()
    pem = directory / "tls.pem"
    netns.run(f"openssl req -x509 -nodes -subj /CN=x -keyout {pem}.key -out {pem}".split())
    server = f"openssl s_server -www -cert {pem} -key {pem}.key -accept {tls_port}"
    deployment.world.run(host, "tls", server.split())
    mesh.configure("terminating-gateway", "exit", Services=[{"Name": "*"}])
    for name, protocol, address, at in (
        ("by-ip", "tcp", host.lan, port),
        ("by-host", "http", "outside.test", port),
        ("by-sni", "tcp", "outside.test", tls_port),
    ):
        destination = {"Addresses": [address], "Port": at}
        mesh.configure("service-defaults", name, Protocol=protocol, Destination=destination)
    token = mesh.token("exit", "by-ip", "by-host", "by-sni")
    mesh.register(host, {"Kind": "terminating-gateway", "Name": "exit", "Port": 9443}, token)
    mesh.envoy(host, "exit", "-proxy-id=exit", token=token)
    mesh.intention("web", "by-host", "allow")
    mesh.intention("web", "by-sni", "allow")
    nowhere = ("--connect-to", "::192.0.2.1:")
    url = f"http://{host.lan}:{port}"
    gets("outside", *nowhere, f"http://outside.test:{port}")
    until(
        lambda: "s_server" in deployment.curl(*nowhere, f"https://outside.test:{tls_port}"),
        accept=equals(True),
    )
    gets("open", f"http://api.virtual.consul:{port}")
    gets("outside", url)
    assert "s_server" in deployment.curl(f"https://{host.lan}:{tls_port}")
    mesh.configure("mesh", "mesh", TransparentProxy={"MeshDestinationsOnly": True})
    gets(REFUSED, url)
    gets(REFUSED, f"https://{host.lan}:{tls_port}")
    mesh.intention("web", "by-ip", "allow")
    gets("outside", url)


def _give_name(deployment: TransparentServices, host: Host, name: str) -> None:
    """Lets the host's agent resolve a name to its LAN address, since gateways refuse `localhost`."""
    world = deployment.world
    world.names.records[name] = [host.lan]
    world.names.serve(deployment.network.namespace(host))
    deployment.network.use_resolver(host, world.names.address)
    world.kill_host(host)
    world.start_host(host)


def _exclusions(deployment: TransparentServices) -> None:
    host = deployment.world.host("dc1-g1")
    port = deployment.outsider(host, "excluded")
    for flag in (f"outbound-port={port}", f"outbound-cidr={host.lan}/32", "uid=65534"):
        deployment.redirect(deployment.home, "web", f"-exclude-{flag}")
        deployment.gets("excluded", f"http://{host.lan}:{port}")
    namespace = f"-netns=/var/run/netns/{deployment.network.namespace(deployment.home)}"
    deployment.redirect(host, "web", namespace, "-node-name=dc1-c1")
    assert deployment.curl(f"http://{host.lan}:{port}") == REFUSED
    deployment.gets("open", "http://api.virtual.consul")


def test_an_address_that_two_services_claim_is_refused(worlds: Worlds) -> None:
    with worlds(spec(DatacenterSpec("dc1", clients=1))) as world:
        deployment = TransparentServices(world, Mode="transparent")
        host = world.host("dc1-s1")
        mesh = deployment.mesh
        port = deployment.outsider(host, "outside")
        url = f"http://{host.lan}:{port}"
        clusters = f"http://{_admin(deployment)}/clusters"
        for name in ("one", "two"):
            mesh.intention("web", name, "allow")
        for address in ("pay.example", host.lan):
            deployment.gets("outside", f"-HHost: {address}", url)
            for name in ("one", "two"):
                destination = {"Addresses": [address], "Port": port}
                mesh.configure("service-defaults", name, Protocol="http", Destination=destination)
            # A single claim also fails calls here, since no gateway runs. It has a cluster, though.
            deployment.gets(REFUSED, f"-HHost: {address}", url)
            until(lambda: "destination." in deployment.curl(clusters), accept=equals(False))
            assert deployment.curl(f"-HHost: {address}", url) == REFUSED
