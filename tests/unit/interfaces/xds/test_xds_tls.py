"""gRPC over TLS: nothing in plain text, and renewed certificates without a restart."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
from pathlib import Path

import grpc
import pytest
import uvloop
from envoy.service.discovery.v3.discovery_pb2 import DeltaDiscoveryResponse
from test_xds_server import Source, request, status_of

from proconsul.envoy.resources import LISTENER
from proconsul.interfaces.xds import ports
from proconsul.interfaces.xds.server import SERVICE, XdsConfig, XdsServer
from proconsul.runtime.scope import TaskScope
from proconsul.testing.certs import CertificateFiles, TestAuthority
from proconsul.util.errors import ProconsulError


def test_every_connection_sees_the_certificate_of_its_time(tmp_path: Path) -> None:
    authority = TestAuthority(tmp_path)
    old, new = authority.issue("old", ["old.example"]), authority.issue("new", ["new.example"])

    async def main() -> None:
        config = XdsConfig(
            binds=("127.0.0.1:0",), tls_binds=("127.0.0.1:0",), certificate=_pems(old)
        )
        server = XdsServer(config, Source().watch)
        await server.start()
        try:
            plain, secure = server.ports
            assert plain != secure
            assert await _names(secure, authority.ca_file) == ["old.example"]
            await server.renew(_pems(new))
            assert await _names(secure, authority.ca_file) == ["new.example"]
        finally:
            await server.stop()

    asyncio.run(main())


def test_streams_go_on_while_certificates_are_renewed_during_many_handshakes(
    tmp_path: Path,
) -> None:
    """A certificate that changed during a handshake once crashed the process."""
    authority = TestAuthority(tmp_path)
    renewals = [_pems(authority.issue(f"{n}", [f"{n}.example", "localhost"])) for n in range(6)]

    async def shake_hands(port: int) -> None:
        while True:
            with contextlib.suppress(OSError):  # the port is closed for a moment
                await _names(port, authority.ca_file)

    async def main() -> None:
        config = XdsConfig(binds=(), tls_binds=("127.0.0.1:0",), certificate=renewals[0])
        server = XdsServer(config, Source().watch)
        await server.start()
        (port,) = server.ports
        trust = grpc.ssl_channel_credentials(
            await asyncio.to_thread(Path(authority.ca_file).read_bytes)
        )
        async with (
            grpc.aio.secure_channel(f"localhost:{port}", trust) as channel,
            TaskScope("") as scope,
        ):
            call = channel.stream_stream(f"/{SERVICE}/DeltaAggregatedResources")()
            await call.write(request(proxy_id="gw").SerializeToString())
            clusters = DeltaDiscoveryResponse.FromString(await call.read())
            for _ in range(4):
                _ = scope.spawn("handshakes", shake_hands(port))
            for number, certificate in enumerate(renewals):
                await server.renew(certificate)
                assert f"{number}.example" in await _names(port, authority.ca_file)
            await call.write(request(response_nonce=clusters.nonce).SerializeToString())
            await call.write(request(LISTENER).SerializeToString())
            assert DeltaDiscoveryResponse.FromString(await call.read()).type_url == LISTENER
            await server.stop()
            assert (await status_of(call))[0] is grpc.StatusCode.UNAVAILABLE

    uvloop.run(main())


def test_a_certificate_that_grpc_cannot_use_leaves_the_previous_one_in_use(tmp_path: Path) -> None:
    authority = TestAuthority(tmp_path)
    old = _pems(authority.issue("old", ["old.example"]))

    async def main() -> None:
        config = XdsConfig(binds=(), tls_binds=("127.0.0.1:0",), certificate=old)
        server = XdsServer(config, Source().watch)
        await server.start()
        try:
            with pytest.raises(ProconsulError, match="gRPC cannot use the certificate"):
                await server.renew((old[0], b"a key of another type"))
            assert await _names(server.ports[0], authority.ca_file) == ["old.example"]
        finally:
            await server.stop()

    asyncio.run(main())


def test_a_missing_loopback_interface_is_not_blamed_on_the_certificate(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ports, "_TRIAL_BIND", "192.0.2.1:0")  # an address that no machine has
    certificate = _pems(TestAuthority(tmp_path).issue("good", ["good.example"]))

    async def main() -> None:
        with pytest.raises(ProconsulError, match="bring up the loopback interface"):
            await ports.GrpcPorts(["127.0.0.1:0"], None, ()).open(certificate)

    asyncio.run(main())


def test_a_start_that_fails_on_one_address_leaves_the_others_free() -> None:
    async def main() -> None:
        with socket.create_server(("127.0.0.1", 0)) as taken:
            port = taken.getsockname()[1]
            config = XdsConfig(binds=(f"127.0.0.2:{port}", f"127.0.0.1:{port}"))
            server = XdsServer(config, Source().watch)
            with pytest.raises(ProconsulError, match=r"cannot serve gRPC on 127\.0\.0\.1"):
                await server.start()
        await server.start()
        await server.stop()

    asyncio.run(main())


def _pems(files: CertificateFiles) -> tuple[bytes, bytes]:
    return Path(files.certificate).read_bytes(), Path(files.key).read_bytes()


async def _names(port: int, ca_file: str) -> list[str]:
    """The names that the server's certificate has now."""
    context = ssl.create_default_context(cafile=ca_file)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # the certificates have no key IDs
    context.check_hostname = False
    context.set_alpn_protocols(["h2"])
    async with asyncio.timeout(10):
        _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
    certificate = writer.get_extra_info("peercert")
    writer.close()
    return [name for _, name in certificate["subjectAltName"]]
