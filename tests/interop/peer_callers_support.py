"""Real Envoys of a cluster that exports services, and callers with any certificate.

The servers are scripted, so they can return what only a leader of Consul would store. The peers `acme` and
`evil` get the TCP service `db` and the HTTP service `api`.
"""

import asyncio
import datetime
import ssl
import uuid
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, closing, suppress
from copy import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import RequestReceived

from proconsul.dev.ports import free_port
from proconsul.dev.waiting import equals
from proconsul.domain.catalog import types as c
from proconsul.domain.mesh.ca.types import CARoot, IndexedCARoots, IssuedCert
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ServiceConfigResponse
from proconsul.domain.mesh.discovery_chain.types import DiscoveryChainResponse
from proconsul.domain.mesh.intentions.entries import intentions_of
from proconsul.domain.mesh.intentions.types import IndexedIntentionMatches, rank
from proconsul.domain.peering.requests import IndexedExportedServices, IndexedTrustBundles
from proconsul.domain.peering.service_names import exported_sni
from proconsul.domain.peering.types import TrustBundle
from proconsul.rpc import methods
from proconsul.runtime.scope import TaskScope
from tests.interop.envoy_support import Client, running_envoy
from tests.support.control_plane import ControlPlane
from tests.support.proxy_support import ENVIRONMENT, Agent, chain_of
from tests.support.waiting import eventually

HOST = "127.0.0.1"
DOMAIN = "t.consul"
GATEWAY_ID = f"spiffe://{DOMAIN}/gateway/mesh/dc/dc1"
REFUSED = 0
"""The status of a request whose connection was closed."""
_PEM = serialization.Encoding.PEM


def entry(kind: str, name: str, **fields: Any) -> Any:
    return from_map({"Kind": kind, "Name": name, **fields}).normalize()


def allow(name: str, peer: str = "") -> dict[str, Any]:
    return {"Name": name, "Peer": peer, "Action": "allow"}


def deny(name: str, peer: str = "") -> dict[str, Any]:
    return {"Name": name, "Peer": peer, "Action": "deny"}


def sni(service: str, peer: str) -> str:
    return exported_sni(service, peer, DOMAIN)


class Authority:
    """A CA that signs whatever it is given."""

    def __init__(self, domain: str) -> None:
        self.domain = domain
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, str(uuid.uuid4()))])
        root = self._builder(self._name, self._key)
        self.root = self._sign(root.add_extension(x509.BasicConstraints(True, None), True))

    def id(self, service: str) -> str:
        return f"spiffe://{self.domain}/ns/default/dc/dc1/svc/{service}"

    def bundle(self, peer: str, **fields: Any) -> TrustBundle:
        return TrustBundle(
            **{"trust_domain": self.domain, "peer_name": peer, "root_pems": [self.root], **fields}
        )

    def leaf(self, service: str) -> IssuedCert:
        return self.issue(self.id(service))

    def issue(self, *uris: str, dns: Sequence[str] = (), subject: str = "leaf") -> IssuedCert:
        key = ec.generate_private_key(ec.SECP256R1())
        name = x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, subject)])
        names = [*map(x509.UniformResourceIdentifier, uris), *map(x509.DNSName, dns)]
        builder = self._builder(name, key).add_extension(x509.SubjectAlternativeName(names), False)
        builder = builder.add_extension(x509.KeyUsage(True, *[False] * 8), True)
        private = key.private_bytes(
            _PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
        return IssuedCert(cert_pem=self._sign(builder), private_key_pem=private.decode())

    def _builder(self, name: x509.Name, key: ec.EllipticCurvePrivateKey) -> x509.CertificateBuilder:
        now = datetime.datetime.now(datetime.UTC)
        hour = datetime.timedelta(hours=1)
        serial = x509.random_serial_number()
        return x509.CertificateBuilder(
            self._name, name, key.public_key(), serial, now - hour, now + hour
        )

    def _sign(self, builder: x509.CertificateBuilder) -> str:
        return builder.sign(self._key, hashes.SHA256()).public_bytes(_PEM).decode()


async def _greet_and_echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """It speaks first, so a caller that passes the handshake hears it, even if a filter denies it."""
    with suppress(OSError):
        writer.write(b"hello\n")
        while line := await reader.readline():
            writer.write(line)
    writer.close()


async def _show_request(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """The body is the head of the request. The response for `/stream` never ends."""
    with suppress(OSError, asyncio.IncompleteReadError):
        while head := await reader.readuntil(b"\r\n\r\n"):
            length = len(head) + head.startswith(b"GET /stream")
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (length, head))
    writer.close()


async def _answer_http2(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    connection = H2Connection(H2Configuration(client_side=False))
    connection.initiate_connection()
    with suppress(OSError):
        while data := await reader.read(65536):
            for event in connection.receive_data(data):
                if isinstance(event, RequestReceived):
                    headers = [(":status", "200"), ("content-length", "0")]
                    connection.send_headers(event.stream_id, headers, end_stream=True)
            writer.write(connection.data_to_send())
    writer.close()


@asynccontextmanager
async def serve_applications() -> AsyncIterator[dict[str, int]]:
    """Yields the port of an application for each protocol."""
    handlers = {"tcp": _greet_and_echo, "http": _show_request, "grpc": _answer_http2}
    ports = {}
    with ExitStack() as stack:
        for protocol, serve in handlers.items():
            server = stack.enter_context(closing(await asyncio.start_server(serve, HOST, 0)))
            ports[protocol] = server.sockets[0].getsockname()[1]
        yield ports


class Callers:
    """Makes calls with any certificate. `ports` has the listener of each proxy."""

    def __init__(self, folder: Path, ports: dict[str, int]) -> None:
        self._folder = folder
        self.ports = ports

    async def connect(
        self, leaf: IssuedCert, name: str, to: str = "gateway", alpn: Sequence[str] = ()
    ) -> Client:
        file = self._folder / "caller.pem"
        file.unlink(missing_ok=True)  # ext4 would flush a truncated file
        file.write_text(leaf.cert_pem + leaf.private_key_pem)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        context.load_cert_chain(file)
        context.set_alpn_protocols(alpn)
        return Client(
            *await asyncio.open_connection(HOST, self.ports[to], ssl=context, server_hostname=name)
        )

    async def hears(
        self, leaf: IssuedCert, name: str, to: str = "gateway", alpn: Sequence[str] = ()
    ) -> bool:
        """Returns True if a silent caller hears the TCP service."""
        with suppress(OSError):
            client = await self.connect(leaf, name, to, alpn)
            try:
                return await client.reader.readline() == b"hello\n"
            finally:
                await client.close()
        return False

    async def fetch(
        self, leaf: IssuedCert, name: str, to: str = "gateway", path: str = "/", **headers: str
    ) -> tuple[int, str]:
        """Returns the status and the whole response. Underscores in `headers` become dashes."""
        lines = "".join(f"{key.replace('_', '-')}: {value}\r\n" for key, value in headers.items())
        request = f"GET {path} HTTP/1.1\r\nHost: x\r\n{lines}\r\n"
        with suppress(OSError, asyncio.IncompleteReadError):
            client = await self.connect(leaf, name, to)
            try:
                client.writer.write(request.encode())
                head = (await client.reader.readuntil(b"\r\n\r\n")).decode()
                length = int(head.lower().partition("content-length:")[2].split()[0])
                return int(head.split()[1]), head + (
                    await client.reader.readexactly(length)
                ).decode()
            finally:
                await client.close()
        return REFUSED, ""

    async def status(self, leaf: IssuedCert, name: str, to: str = "gateway", **more: str) -> int:
        return (await self.fetch(leaf, name, to, **more))[0]


class Exporter(Callers):
    """The cluster, whose proxies are called."""

    def __init__(self, agent: Agent, folder: Path, applications: dict[str, int]) -> None:
        super().__init__(
            folder, {name: free_port() for name in ("gateway", "db", "api", "terminating")}
        )
        self.agent = agent
        self.servers = agent.servers
        self.applications = applications
        self.ours, self.acme, self.evil = map(Authority, (DOMAIN, "acme.consul", "evil.consul"))
        self.servers.get = self._leaf
        self.servers.set(methods.CATALOG_LIST_NODES, c.IndexedNodes())
        self.trust(self.ours)
        self.peer_with(self.acme.bundle("acme"), self.evil.bundle("evil"))
        self.export(acme=["db", "api"], evil=["db", "api"])
        self.route("db")
        self.route("api", entry("service-defaults", "api", Protocol="http"))
        http = ServiceConfigResponse(proxy_config={"protocol": "http"})
        self.servers.set(f"{methods.CONFIG_ENTRY_RESOLVE_SERVICE_CONFIG} api", http)
        self.register(self.sidecar("db", "tcp"), self.sidecar("api", "http"))
        agent.state.add_service(self.proxy(c.MESH_GATEWAY, "gateway"), "")

    def proxy(self, kind: str, name: str, **fields: Any) -> c.NodeService:
        port = self.ports[name]
        return c.NodeService(kind, name, f"{name}-proxy", address=HOST, port=port, **fields)

    def sidecar(self, service: str, protocol: str, **fields: Any) -> c.NodeService:
        port = self.applications[protocol]
        proxy = c.ConnectProxyConfig(
            destination_service_name=service, local_service_port=port, **fields
        )
        return self.proxy(c.CONNECT_PROXY, service, proxy=proxy)

    def register(self, *proxies: c.NodeService) -> None:
        """These become all proxies in the catalog."""
        for proxy in proxies:
            self.agent.state.add_service(proxy, "")
        rows = [c.CheckServiceNode(c.Node(node="n", address=HOST), proxy) for proxy in proxies]
        self.servers.set(methods.INTERNAL_SERVICE_DUMP, c.ServiceDump(nodes=rows))

    def trust(self, *authorities: Authority) -> None:
        roots = [CARoot(root_cert=ca.root, external_trust_domain=ca.domain) for ca in authorities]
        self.servers.set(methods.CONNECT_CA_ROOTS, IndexedCARoots(trust_domain=DOMAIN, roots=roots))

    def peer_with(self, *bundles: TrustBundle) -> None:
        for bundle in bundles:  # they export nothing to us
            self.servers.set(
                f"{methods.INTERNAL_SERVICE_DUMP}?peer={bundle.peer_name}", c.ServiceDump()
            )
        self.servers.set(methods.PEERING_TRUST_BUNDLES, IndexedTrustBundles(bundles=list(bundles)))

    def export(self, **by_peer: Iterable[str]) -> None:
        names = {peer: list(map(c.ServiceName, services)) for peer, services in by_peer.items()}
        self.servers.set(
            methods.INTERNAL_EXPORTED_SERVICES, IndexedExportedServices(services=names)
        )

    def route(self, service: str, *entries: Any) -> None:
        response = DiscoveryChainResponse(chain=chain_of(service, *entries))
        self.servers.set(f"{methods.DISCOVERY_CHAIN_GET} {service}", response)

    def intend(self, *sources: dict[str, Any]) -> None:
        """Sets the intentions of all services."""
        rows = intentions_of(entry("service-intentions", "any", Sources=list(sources)))
        matches = IndexedIntentionMatches(matches=[sorted(rows, key=rank)])
        self.servers.set(methods.INTENTION_MATCH, matches)

    async def _leaf(self, request: Any, min_index: int) -> Any:
        if min_index:
            await asyncio.Event().wait()
        return SimpleNamespace(cert=self.ours.issue(request.identity(DOMAIN).uri))

    async def reaches(self, leaf: IssuedCert, peer: str) -> tuple[bool, bool]:
        """Returns whether a caller gets to `db` and to `api`, by their names for a peer."""
        status = await self.status(leaf, sni("api", peer))
        return await self.hears(leaf, sni("db", peer)), status == 200

    async def admits(self, leaf: IssuedCert, peer: str) -> None:
        """Waits until a caller gets to both services."""
        await eventually(lambda: self.reaches(leaf, peer), accept=equals((True, True)))


@asynccontextmanager
async def exporting(
    folder: Path,
    *,
    default_allows: bool = False,
    prepare: Callable[[Exporter], object] = lambda _: None,
    proxies: Iterable[str] = ("gateway", "db", "api"),
) -> AsyncIterator[Exporter]:
    """Runs the cluster. `prepare` changes it before the Envoys start."""
    async with TaskScope("proxies") as scope, AsyncExitStack() as stack:
        applications = await stack.enter_async_context(serve_applications())
        agent = Agent(scope, replace(ENVIRONMENT, default_allows=default_allows))
        cluster = Exporter(agent, folder, applications)
        prepare(cluster)
        plane = ControlPlane(lambda proxy, token, *_: agent.source.watch(proxy, token))
        await plane.start()
        stack.push_async_callback(plane.stop)
        for name in proxies:
            envoy = running_envoy(name, plane.ports[0], folder, drains_quickly=True)
            await stack.enter_async_context(envoy)
        yield cluster
