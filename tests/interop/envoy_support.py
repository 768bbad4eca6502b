"""Real Envoys, a control plane with snapshots set by hand, and TLS servers behind them."""

import asyncio
import contextlib
import datetime
import json
import os
import signal
import ssl
import subprocess
from collections.abc import AsyncGenerator, AsyncIterator
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from proconsul.dev.ports import free_port
from proconsul.mesh.envoy.errors import UnknownProxyError
from proconsul.mesh.envoy.resources import ResourceSet
from proconsul.mesh.envoy.source_filters import Sources
from proconsul.mesh.envoy_process.bootstrap import (
    Bootstrap,
    XdsAddress,
    envoy_argv,
    find_envoy,
    with_quick_drain,
)
from proconsul.mesh.envoy_process.link_statistics import statistics_matcher
from proconsul.util.errors import ProconsulError
from tests.support.control_plane import ControlPlane
from tests.support.waiting import eventually, until

FROM_LOOPBACK = Sources(frozenset({"127.0.0.0/8"}), frozenset({"127.0.0.0/8"}))


def envoy_binary() -> str:
    try:
        return find_envoy(os.environ.get("PROCONSUL_ENVOY_BIN", ""))
    except ProconsulError as error:
        pytest.skip(str(error))


class HandSource:
    """Gives the resources that a test sets."""

    def __init__(self) -> None:
        self._resources: dict[str, ResourceSet] = {}
        self._changed = asyncio.Event()
        self.tokens: list[str] = []

    def set(self, proxy_id: str, resources: ResourceSet) -> None:
        self._resources[proxy_id] = resources
        self._changed.set()
        self._changed = asyncio.Event()

    async def watch(
        self, proxy_id: str, token: str, _domain: str, _node: str, _envoy: object
    ) -> AsyncGenerator[ResourceSet]:
        if not proxy_id:
            raise UnknownProxyError("no proxy has the empty id")
        self.tokens.append(token)
        seen = None
        while True:
            changed = self._changed
            resources = self._resources.get(proxy_id)
            if resources is not None and resources is not seen:
                seen = resources
                yield resources
            else:
                await changed.wait()


async def control_plane(source: HandSource, port: int = 0) -> ControlPlane:
    server = ControlPlane(source.watch)
    await server.start(port)
    return server


@dataclass
class EnvoyProcess:
    """One Envoy for one proxy id."""

    process: subprocess.Popen[bytes]
    log: Path
    admin: tuple[str, int]

    def resident_kib(self) -> int:
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(status.split("VmRSS:")[1].split()[0])

    async def admin_get(self, path: str) -> str:
        """Returns a response of the admin interface, for which it waits if Envoy is still starting."""
        reader, writer = await self._connect_to_admin()
        writer.write(f"GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n".encode())
        response = await reader.read()
        writer.close()
        return response.decode(errors="replace")

    async def shows(self, path: str, text: str, *, is_present: bool = True) -> None:
        """Waits until a page of the admin interface has the text, or no longer has it."""
        await eventually(
            partial(self.admin_get, path),
            f"{path} {'has' if is_present else 'lacks'} {text!r}",
            interval_s=0.02,
            accept=lambda page: (text in page) is is_present,
        )

    async def ready(self) -> None:
        """Waits until Envoy serves its first configuration."""
        await self.shows("/stats?filter=workers_started", "workers_started: 1")

    def describe(self) -> str:
        """Returns the exit status, which is None while Envoy runs, and the end of the log."""
        log = self.log.read_text(errors="replace")[-3000:]
        return f"Envoy {self.log.stem} has the exit status {self.process.poll()}:\n{log}"

    async def _connect_to_admin(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        async def admin_connection() -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
            assert self.process.poll() is None, self.describe()
            return await asyncio.open_connection(*self.admin)

        return await eventually(
            admin_connection, interval_s=0.02, not_yet=(ConnectionRefusedError,)
        )


@contextlib.asynccontextmanager
async def running_envoy(
    proxy_id: str,
    xds_port: int,
    folder: Path,
    *,
    drains_quickly: bool = False,
    splicer_directory: str = "",
    workers: int = 1,
) -> AsyncIterator[EnvoyProcess]:
    """Yields an Envoy that is still starting, so that several start concurrently.

    Await `ready` before expecting a refusal, which a closed port would give too. The test fails if Envoy
    exits by itself, and the report of a failed test has Envoy's log.
    """
    admin = ("127.0.0.1", free_port())
    bootstrap = Bootstrap(
        proxy_id,
        "mesh-gateway",
        XdsAddress("127.0.0.1", xds_port),
        admin,
        token="a-token",
        splicer_directory=splicer_directory,
    )
    config = folder / f"{proxy_id}.json"
    document = json.loads(bootstrap.as_json())
    if splicer_directory:
        document.setdefault("stats_config", {})["stats_matcher"] = statistics_matcher()
    config.write_text(json.dumps(document))
    log = folder / f"{proxy_id}.log"
    options = ["--concurrency", str(workers), "-l", "warning"]
    argv = envoy_argv(
        envoy_binary(), str(config), with_quick_drain(options) if drains_quickly else options
    )
    with log.open("wb") as output:
        process = subprocess.Popen(argv, stdout=output, stderr=output)  # noqa: ASYNC220 - immediately
    envoy = EnvoyProcess(process, log, admin)
    try:
        yield envoy
    finally:
        print(envoy.describe())
        process.kill()
        process.wait()
    assert process.returncode in {0, -signal.SIGKILL}, envoy.describe()


@dataclass
class TlsEcho:
    """A TLS server that answers every line with its name and the line."""

    name: str
    server_context: ssl.SSLContext
    client_context: ssl.SSLContext
    port: int = 0
    _server: asyncio.Server | None = None
    _writers: list[asyncio.StreamWriter] = field(default_factory=list)

    async def start(self, host: str, port: int = 0) -> None:
        self._server = await asyncio.start_server(self._serve, host, port, ssl=self.server_context)
        self.port = self._server.sockets[0].getsockname()[1]

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._writers.append(writer)
        with contextlib.suppress(OSError, asyncio.IncompleteReadError):
            while line := await reader.readline():
                writer.write(self.name.encode() + b":" + line)
        writer.close()

    async def stop(self) -> None:
        assert self._server is not None
        self._server.close()
        for writer in self._writers:
            writer.transport.abort()
        await asyncio.sleep(0)


def tls_echo(name: str, names: list[str], folder: Path) -> TlsEcho:
    """A server with a self-signed certificate for `names`."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    now = datetime.datetime.now(datetime.UTC)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - datetime.timedelta(hours=1))
        .not_valid_after(now + datetime.timedelta(hours=1))
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(n) for n in names]), False)
        .sign(key, hashes.SHA256())
    )
    cert_file = folder / f"{name}.pem"
    key_file = folder / f"{name}-key.pem"
    cert_file.write_bytes(certificate.public_bytes(serialization.Encoding.PEM))
    key_file.write_bytes(
        key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        )
    )
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(cert_file, key_file)
    client = ssl.create_default_context(cafile=str(cert_file))
    client.verify_flags &= ~ssl.VERIFY_X509_STRICT  # the certificates have no key IDs
    return TlsEcho(name, server, client)


@dataclass
class Client:
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    async def request(self, text: str) -> str:
        self.writer.write(text.encode() + b"\n")
        async with asyncio.timeout(30):
            return (await self.reader.readline()).decode().strip()

    async def close(self) -> None:
        self.writer.transport.abort()
        with contextlib.suppress(OSError, ssl.SSLError):
            await self.writer.wait_closed()


async def connect(
    gateway: tuple[str, int], context: ssl.SSLContext, name: str, timeout_s: float = 60.0
) -> Client:
    async with asyncio.timeout(timeout_s):
        return Client(*await asyncio.open_connection(*gateway, ssl=context, server_hostname=name))


async def connect_when_ready(
    gateway: tuple[str, int], context: ssl.SSLContext, name: str, timeout_s: float = 60.0
) -> Client:
    attempt = partial(connect, gateway, context, name)
    return await until(
        attempt, f"{name} is reachable", timeout_s, 0.02, not_yet=(OSError, EOFError)
    )
