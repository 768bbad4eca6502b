"""One agent with ACLs, an API gateway with a real Envoy, and backends with sidecars, all on loopback.

with running_edge(worlds, folder) as edge:
    edge.backend("web")
    edge.listen(listener("http", HTTP_PORT))
    edge.route("shop", "web", Hostnames=["shop.test"])
    assert edge.wait_for(200, "http://shop.test/").echo["name"] == "web"
"""

import json
import socket
import ssl
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from http.client import HTTPConnection, HTTPMessage
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from proconsul.dev import proof
from proconsul.dev.mesh import WAIT_TIMEOUT_S, Instance, Json, Mesh
from proconsul.dev.spec import AclSpec, DatacenterSpec, Host, WorldSpec
from proconsul.dev.waiting import Missing, until
from proconsul.testing.worlds import LoopbackNetwork, Worlds
from tests.e2e.mesh_cases import CENTRAL
from tests.support.certs import TestAuthority

GATEWAY = "edge"
HTTP_PORT = 21080
HTTPS_PORT = 21443
GATEWAY_RULES = f"""
mesh = "read"
node_prefix "" {{ policy = "read" }}
service_prefix "" {{ policy = "read" }}
service "{GATEWAY}" {{ policy = "write" }}
"""
"""The rules that consul-k8s gives a gateway."""


class EdgeReply(NamedTuple):
    status: int
    headers: HTTPMessage
    body: bytes

    @property
    def echo(self) -> Any:
        """The backend's `name`, and the `path`, `headers` and `body` that it got."""
        return json.loads(self.body)


def listener(name: str, port: int, *certificates: Json, **fields: object) -> Json:
    """Returns a listener, for HTTP unless `fields` say otherwise."""
    tls = {"Certificates": list(certificates)}
    return {"Name": name, "Port": port, "Protocol": "http", "TLS": tls, **fields}


class EdgeSite:
    """The gateway `edge` on a host of a world on loopback. It listens at `address`."""

    def __init__(self, mesh: Mesh, host: Host, folder: Path) -> None:
        self.mesh = mesh
        self.host = host
        self.address = host.lan
        self.configure = mesh.configure
        self.authority = TestAuthority(folder)
        policy = {"Name": f"{GATEWAY}-{host.label}"}
        mesh.primary.put("/v1/acl/policy", {**policy, "Rules": GATEWAY_RULES})
        token = mesh.primary.put("/v1/acl/token", {"Policies": [policy]})
        self.token = json.loads(token)["SecretID"]
        mesh.token(GATEWAY)  # This waits until all datacenters have the tokens.
        flags = "-gateway=api", "-register", f"-service={GATEWAY}", f"-address={host.lan}"
        self.envoy, self.admin = mesh.envoy(host, GATEWAY, *flags, token=self.token)

    def backend(self, name: str, protocol: str = "http", **definition: Any) -> Instance:
        """Starts a service that the gateway may call."""
        self.configure("service-defaults", name, Protocol=protocol)
        self.configure("service-intentions", name, Sources=[{"Name": GATEWAY, "Action": "allow"}])
        return self.mesh.service(self.host, name, **definition)

    def listen(self, *listeners: Json) -> None:
        self.configure("api-gateway", GATEWAY, Listeners=list(listeners))

    def route(self, name: str, backend: str = "", on: str = "", **fields: object) -> None:
        """Writes an `http-route` for the listener `on`, or for all. `fields` may replace its `Rules`."""
        parents = [{"Name": GATEWAY, "SectionName": on}]
        rules = [{"Services": [{"Name": backend}]}]
        self.configure("http-route", name, **{"Parents": parents, "Rules": rules, **fields})

    def certificate(self, name: str, *hosts: str) -> Json:
        """Writes an `inline-certificate`, and returns the reference for a listener."""
        files = self.authority.issue(name, hosts)
        chain = Path(files.certificate).read_text()
        key = Path(files.key).read_text()
        self.configure("inline-certificate", name, Certificate=chain, PrivateKey=key)
        return {"Kind": "inline-certificate", "Name": name}

    def file_certificate(self, name: str, *hosts: str) -> Json:
        """Writes a `file-system-certificate` and its files, and returns the reference for a listener."""
        files = self.authority.issue(name, hosts)
        kind = "file-system-certificate"
        self.configure(kind, name, Certificate=files.certificate, PrivateKey=files.key)
        return {"Kind": kind, "Name": name}

    def delete(self, kind: str, name: str) -> None:
        self.mesh.primary.delete(f"/v1/config/{kind}/{name}")

    def connect(self, url: str, source: str = "127.0.0.1") -> HTTPConnection:
        """Opens a connection that never reconnects. With HTTPS, it verifies the certificate."""
        parts = urlsplit(url)
        is_secure = parts.scheme == "https"
        port = parts.port or (HTTPS_PORT if is_secure else HTTP_PORT)
        stream = socket.socket()
        if is_secure:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.load_verify_locations(self.authority.ca_file)
            stream = context.wrap_socket(stream, server_hostname=parts.hostname)
        try:
            stream.settimeout(30)
            stream.bind((source, 0))
            stream.connect((self.address, port))
        except OSError:
            stream.close()
            raise
        connection = HTTPConnection(parts.netloc)
        connection.auto_open = 0
        connection.sock = stream
        return connection

    def request(
        self,
        url: str,
        headers: Mapping[str, str] | None = None,
        method: str = "GET",
        source: str = "127.0.0.1",
    ) -> EdgeReply:
        """Sends one request on a new connection. Raises OSError."""
        with closing(self.connect(url, source)) as connection:
            connection.request(method, "/" + url.split("/", 3)[3], headers=headers or {})
            response = connection.getresponse()
            return EdgeReply(response.status, response.headers, response.read())

    def wait_for(self, status: int, url: str, **request: Any) -> EdgeReply:
        """Repeats a request until it has this status."""

        def attempt() -> EdgeReply:
            if (reply := self.request(url, **request)).status != status:
                raise Missing(f"{url} gives {reply.status} {reply.body!r}")
            return reply

        return until(attempt, f"status {status}", 40)


@contextmanager
def running_edge(worlds: Worlds, folder: Path, **agent_config: object) -> Iterator[EdgeSite]:
    """Runs a server and the gateway, which has no listeners yet."""
    datacenter = DatacenterSpec("dc1", gateways=0)
    spec = WorldSpec((datacenter,), acl=AclSpec(), agent_config=CENTRAL | agent_config)
    with worlds(spec, LoopbackNetwork()) as world:
        proof.ready(world, WAIT_TIMEOUT_S)
        yield EdgeSite(Mesh(world), world.servers()[0], folder)
