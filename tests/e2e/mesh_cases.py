"""What the tests of Consul's cases with Envoy share.

Consul 1.8.7 has them in test/integration/connect/envoy. Its `case-http-badauthz` is `test_case_http_badauthz`
here. Cases share a world, so each has its own names for Consul's services `s1`, `s2` and `s3`.
"""

import contextlib
import itertools
import socket
import ssl
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from cryptography import x509

from proconsul.dev import netns, proof
from proconsul.dev.api import Api
from proconsul.dev.envoy_admin import EnvoyAdmin
from proconsul.dev.mesh import WAIT_TIMEOUT_S, Instance, Json, Mesh, call
from proconsul.dev.netns_network import NetnsNetwork
from proconsul.dev.spec import AclSpec, DatacenterSpec, Host, WorldSpec
from proconsul.dev.waiting import equals, until
from proconsul.testing.worlds import Worlds

CENTRAL = {"enable_central_service_config": True}
HTTP = {"Config": {"protocol": "http"}}
VERSIONS = {name: {"Filter": f"Service.Meta.version == {name}"} for name in ("v1", "v2")}
GRPC_PING = [sys.executable, str(Path(__file__).with_name("grpc_ping.py"))]
_numbers = itertools.count(1)


@contextlib.contextmanager
def one_datacenter(worlds: Worlds, acl: AclSpec | None = None) -> Iterator[Mesh]:
    """Runs a server, and a client for the services."""
    primary = DatacenterSpec("primary", gateways=0, clients=1)
    with worlds(WorldSpec((primary,), acl=acl, agent_config=CENTRAL)) as world:
        proof.ready(world, WAIT_TIMEOUT_S)
        yield Mesh(world)


class Case(contextlib.ExitStack):
    """The services and config entries of one test. They are removed at the end of the block."""

    def __init__(self, mesh: Mesh) -> None:
        super().__init__()
        self.mesh = mesh
        self.world = mesh.world
        number = next(_numbers)
        self.s1 = f"s1-{number}"
        self.s2 = f"s2-{number}"
        self.s3 = f"s3-{number}"
        self.gateway_name = f"gateway-{number}"

    def host(self, datacenter: str = "primary") -> Host:
        return [host for host in self.world.hosts if host.datacenter.name == datacenter][-1]

    def configure(self, kind: str, name: str, **fields: object) -> None:
        self.mesh.configure(kind, name, **fields)
        self.callback(self.mesh.primary.delete, f"/v1/config/{kind}/{name}")

    def service(
        self, name: str, *upstreams: Json, datacenter: str = "primary", **more: Any
    ) -> Instance:
        """Starts an instance that has the addresses of its node."""
        host = self.host(datacenter)
        instance = self.mesh.service(host, name, *upstreams, Address="", **more)
        self.callback(self.mesh.remove, instance)
        if upstreams:
            self._allow(name)
        return instance

    def versions(self, name: str) -> list[Instance]:
        """Starts an instance without a version, and the instances `v1` and `v2`."""
        tagged = [self.service(name, instance=key, Meta={"version": key}) for key in VERSIONS]
        return [self.service(name), *tagged]

    def external(self, name: str, instance: str, address: str = "127.0.0.1", **more: Any) -> None:
        """Starts an instance without an Envoy."""
        process, port = self.mesh.application(self.host(), instance)
        self.callback(process.kill)
        self.register({"Name": name, "ID": instance, "Address": address, "Port": port, **more})

    def gateway(self, kind: str, *represented: str, **more: object) -> EnvoyAdmin:
        """Starts the gateway `gateway_name`, whose token may also act for the `represented` services."""
        name = f"mesh-{self.gateway_name}" if kind == "mesh" else self.gateway_name
        token = self.mesh.token(name, *represented)
        self.register({"Kind": f"{kind}-gateway", "Name": name, "ID": name, **more}, token)
        self._allow(name)
        return self.envoy(name, f"-proxy-id={name}", token)

    def register(self, definition: Json, token: str | None = None) -> None:
        self.mesh.register(self.host(), definition, token)
        self.callback(self._deregister, definition["ID"])

    def _deregister(self, service_id: str) -> None:
        agent = self.world.api(self.host())
        if service_id in agent.get("/v1/agent/services"):  # a case may register an ID twice
            agent.put(f"/v1/agent/service/deregister/{service_id}")

    def envoy(self, name: str, flag: str, token: str = "") -> EnvoyAdmin:
        process, admin = self.mesh.envoy(self.host(), name, flag, token=token)
        self.callback(process.kill)
        return admin

    def grpc_service(self, name: str) -> Instance:
        port = self.mesh.port()
        self.callback(self.world.run(self.host(), name, [*GRPC_PING, "serve", str(port)]).kill)
        return self.service(name, proxy={"Config": {"protocol": "grpc"}}, Port=port)

    def grpc_ping(self, port: int) -> None:
        argv = self.world.network.command(self.host(), [*GRPC_PING, "ping", str(port)])
        until(
            lambda: subprocess.run(argv, stdout=subprocess.PIPE, check=False).stdout,
            accept=equals(b"hello"),
        )

    def client(self, port: int) -> Api:
        return self.mesh.client(self.host(), port)

    def bound_socket(self, kind: socket.SocketKind) -> socket.socket:
        """Returns a socket on a port of the host's 127.0.0.1."""
        assert isinstance(self.world.network, NetnsNetwork)
        with netns.entered(self.world.network.namespace(self.host())):
            made = self.enter_context(socket.socket(type=kind))
        made.bind(("127.0.0.1", 0))
        made.settimeout(5)
        return made

    def connect(self, port: int, datacenter: str = "primary") -> socket.socket:
        """Waits until the host accepts a connection."""
        host = self.host(datacenter)
        network = self.world.network
        return until(lambda: network.connect(host, ("127.0.0.1", port), 5))

    def tls_context(self) -> ssl.SSLContext:
        """Returns a client's context that trusts the roots of the mesh."""
        roots = self.mesh.primary.get("/v1/connect/ca/roots")["Roots"]
        return ssl.create_default_context(cadata="\n".join(root["RootCert"] for root in roots))

    def certified_names(self, port: int, datacenter: str = "primary") -> list[str]:
        """Returns the names in a listener's certificate, which the mesh must have signed."""

        def handshake() -> bytes:
            context = self.tls_context()
            context.check_hostname = False
            with self.connect(port, datacenter) as raw, context.wrap_socket(raw) as stream:
                return stream.getpeercert(binary_form=True) or b""

        extensions = x509.load_der_x509_certificate(until(handshake)).extensions
        names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        return [name.value for name in names]

    def presents(self, port: int, service: str, datacenter: str = "primary") -> None:
        names = self.certified_names(port, datacenter)
        domain = self.mesh.primary.get("/v1/connect/ca/roots")["TrustDomain"]
        assert f"spiffe://{domain}/ns/default/dc/{datacenter}/svc/{service}" in names

    def passing(self, service: str, datacenter: str = "primary") -> list[str]:
        """Returns the IDs of the instances whose sidecars pass their checks."""
        rows = self.mesh.primary.get(f"/v1/health/connect/{service}", dc=datacenter, passing=1)
        return [row["Service"]["Proxy"]["DestinationServiceID"] for row in rows]

    def are_up(self, *instances: Instance) -> None:
        """Each sidecar shows its certificate, passes its checks, and has accepted its configuration."""
        for instance in instances:
            self._is_up(instance)

    def _is_up(self, instance: Instance) -> None:
        datacenter = instance.host.datacenter.name
        self.presents(instance.public_port, instance.name, datacenter)
        until(lambda: self.passing(instance.name, datacenter).count(instance.id), accept=equals(1))
        assert set(instance.admin.stats("update_rejected").values()) == {0}

    def _allow(self, source: str) -> None:
        if self.world.spec.acl:
            self.callback(self.mesh.primary.delete, self.mesh.intention(source, "*", "allow"))


def has_endpoints(admin: EnvoyAdmin, cluster: str, healthy: int, unhealthy: int = 0) -> None:
    counts = {"HEALTHY": healthy, "UNHEALTHY": unhealthy}
    until(
        lambda: admin.health(cluster),
        accept=equals({key: count for key, count in counts.items() if count}),
    )


def connections(admin: EnvoyAdmin, cluster: str) -> int:
    """Returns the number of connections of the only cluster whose name begins like this."""
    (count,) = admin.stats(rf"^cluster\.{cluster}\..*upstream_cx_total").values()
    return count


def assert_served_by(client: Api, instance: str, path: str = "/", **headers: str) -> Json:
    """Waits for a successful call. It must have brought its body to this instance."""
    response = until(lambda: call(client, path, "hello", headers))
    assert (response["name"], response["body"]) == (instance, "hello")
    return response
