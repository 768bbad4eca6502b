"""gRPC over TLS: nothing in plain text, and renewed certificates without a restart."""

import asyncio
import contextlib
import socket
import ssl
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from envoy.service.discovery.v3.discovery_pb2 import DeltaDiscoveryResponse

from proconsul.app.secure_ports import SecurePorts
from proconsul.dev.ports import free_port
from proconsul.mesh.envoy.resources import LISTENER
from proconsul.mesh.xds.server import SERVICE
from proconsul.runtime.scope import TaskScope
from proconsul.settings.tls import Tls
from proconsul.util.errors import ProconsulError
from tests.support.certs import CertificateFiles, TestAuthority
from tests.support.control_plane import ControlPlane
from tests.unit.mesh.xds.test_xds_server import Source, request, status_of


@contextlib.asynccontextmanager
async def _serving(
    ports: SecurePorts, address: tuple[str, int] | str
) -> AsyncIterator[ControlPlane]:
    server = ControlPlane(Source().watch)
    async with contextlib.aclosing(server.listeners):
        await server.listeners.listen(address, ports.grpc)
        yield server


def _settings(files: CertificateFiles, **more: Any) -> Tls:
    return Tls(ca_file=files.ca, cert_file=files.certificate, key_file=files.key, **more)


async def _status(channel: grpc.aio.Channel) -> grpc.StatusCode:
    """Returns OK if a proxy gets its first resources."""
    async with channel:
        call = channel.stream_stream(f"/{SERVICE}/DeltaAggregatedResources")()
        with contextlib.suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):
            await call.write(request(proxy_id="gw").SerializeToString())
            if await call.read():
                return grpc.StatusCode.OK
        return await call.code()


@pytest.mark.parametrize("is_unix", [False, True])
async def test_with_verify_incoming_only_proxies_with_a_certificate_get_resources(
    tmp_path: Path, is_unix: bool
) -> None:
    files = TestAuthority(tmp_path).issue("agent", ["localhost"])
    pems = [Path(path).read_bytes() for path in (files.ca, files.key, files.certificate)]
    ports = SecurePorts(None, None, _settings(files, verify_incoming=True))
    port = free_port()
    path = str(tmp_path / "s")
    target = f"unix:{path}" if is_unix else f"127.0.0.1:{port}"
    options = [("grpc.ssl_target_name_override", "localhost")]
    peers = []

    def channel(*given: bytes) -> grpc.aio.Channel:
        return grpc.aio.secure_channel(target, grpc.ssl_channel_credentials(*given), options)

    async with _serving(ports, path if is_unix else ("127.0.0.1", port)) as server:
        server.shared.on_decision = lambda call, _: peers.append(call.peer)
        assert await _status(channel(*pems)) is grpc.StatusCode.OK
        assert await _status(channel(pems[0])) is not grpc.StatusCode.OK
        assert await _status(grpc.aio.insecure_channel(target)) is not grpc.StatusCode.OK
    assert [peer.address[0] for peer in peers] == ["" if is_unix else "127.0.0.1"]


@pytest.mark.ci
async def test_streams_go_on_while_certificates_are_renewed_during_many_handshakes(
    tmp_path: Path,
) -> None:
    """A certificate that changed during a handshake once crashed the process."""
    authority = TestAuthority(tmp_path)
    port = free_port()
    renewals = [_settings(authority.issue(f"{n}", [f"{n}.example", "localhost"])) for n in range(6)]
    ports = SecurePorts(None, None, renewals[0])
    trust = grpc.ssl_channel_credentials(Path(authority.ca_file).read_bytes())

    async def shake_hands() -> None:
        while True:
            await _names(port, authority.ca_file)

    async with (
        _serving(ports, ("127.0.0.1", port)) as server,
        grpc.aio.secure_channel(f"localhost:{port}", trust) as channel,
        TaskScope("") as scope,
    ):
        call = channel.stream_stream(f"/{SERVICE}/DeltaAggregatedResources")()
        await call.write(request(proxy_id="gw").SerializeToString())
        clusters = DeltaDiscoveryResponse.FromString(await call.read())
        for _ in range(4):
            _ = scope.spawn("handshakes", shake_hands())
        for number, settings in enumerate(renewals):
            await asyncio.to_thread(ports.reload, Tls(), settings)
            assert f"{number}.example" in await _names(port, authority.ca_file)
        await call.write(request(response_nonce=clusters.nonce).SerializeToString())
        await call.write(request(LISTENER).SerializeToString())
        assert DeltaDiscoveryResponse.FromString(await call.read()).type_url == LISTENER
        await server.stop()
        assert (await status_of(call))[0] is grpc.StatusCode.UNAVAILABLE


async def test_grpc_has_its_own_certificate_versions_and_ciphers(tmp_path: Path) -> None:
    authority = TestAuthority(tmp_path)
    https = authority.issue("https", ["https"])
    own = authority.issue("grpc", ["grpc"])
    suite = "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"
    ports = SecurePorts(
        _settings(https), None, _settings(own, min_version="tls13", cipher_suites=suite)
    )
    assert ports.grpc().minimum_version > ports.https().minimum_version
    assert len(ports.grpc().get_ciphers()) < len(ports.https().get_ciphers())
    port = free_port()
    async with _serving(ports, ("127.0.0.1", port)):
        assert await _names(port, own.ca) == ["grpc"]


async def test_a_start_that_fails_on_one_address_leaves_the_others_free() -> None:
    async def listen_on_both(port: int) -> None:
        async with contextlib.aclosing(ControlPlane(Source().watch).listeners) as listeners:
            for host in "127.0.0.2", "127.0.0.1":
                await listeners.listen((host, port))

    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        with pytest.raises(ProconsulError, match=r"cannot serve gRPC on 127\.0\.0\.1"):
            await listen_on_both(port)
    await listen_on_both(port)


async def _names(port: int, ca_file: str) -> list[str]:
    """The names that the server's certificate has now."""
    context = ssl.create_default_context(cafile=ca_file)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # the certificates have no key IDs
    context.check_hostname = False
    context.set_alpn_protocols(["h2"])
    async with asyncio.timeout(10):
        _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
    certificate = writer.get_extra_info("peercert")
    writer.transport.abort()
    return [name for _, name in certificate["subjectAltName"]]
