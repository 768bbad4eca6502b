"""Real Consul 1.8.7 servers seen through a gateway: reachable, without `-node` name, not ours."""

import asyncio
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from pathlib import Path

import pytest

from proconsul.domain.diagnosis.causes import handshakes
from proconsul.federation.status.probe import FederationProber, ProbeOutcome
from proconsul.federation.transport.gateway_connect import GatewayConnect, GatewayTraffic
from proconsul.federation.transport.locator import Gateway
from proconsul.net.tls_config import TlsConfig, TlsContexts
from proconsul.rpc.dialer import Destination, DialStage, Purpose
from tests.interop.agent_support import until
from tests.interop.consul_support import consul_with_tls
from tests.support.blocking import run_blocking
from tests.support.certs import CertificateFiles, TestAuthority
from tests.support.sni_gateway import SniGateway

pytestmark = [pytest.mark.peer, pytest.mark.ci]

type Address = tuple[str, int]


@pytest.fixture(autouse=True)
def long_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("proconsul.federation.status.probe.PROBE_S", 30.0)


@contextmanager
def consul(directory: Path, files: CertificateFiles) -> Iterator[Address]:
    """A server `s1` of dc2 that federates through gateways; its RPC address."""
    with consul_with_tls(directory, files, datacenter="dc2", primary_datacenter="dc2") as ports:
        # Its RPC port is open long before it is served. HTTP comes last.
        until(lambda: socket.create_connection(("127.0.0.1", ports["http"])).close() is None)
        yield ("127.0.0.1", ports["server"])


@asynccontextmanager
async def through_a_gateway(
    at: Address, ours: CertificateFiles
) -> AsyncIterator[tuple[FederationProber, Gateway]]:
    """A prober whose every call takes a gateway that routes to the server at `at`."""
    gateway = SniGateway({"server.dc2.consul": at, "s1.server.dc2.consul": at})
    tls = TlsConfig(ca_file=ours.ca, cert_file=ours.certificate, key_file=ours.key)
    connect = GatewayConnect(TlsContexts(tls), GatewayTraffic())
    async with AsyncExitStack() as stack:
        via = await stack.enter_async_context(gateway.listening())

        class Through:
            async def dial(self, to: Destination, purpose: Purpose, deadline: float) -> object:
                name = f"{to.node}.server.{to.datacenter}.consul"
                return await connect(via, name, purpose.alpn, deadline)

        deadline = asyncio.get_running_loop().time() + 60
        prober = FederationProber("consul", Through(), connect, deadline, lambda _: False)  # type: ignore[arg-type]
        yield prober, Gateway(via)


def look(
    tmp_path: Path, theirs: CertificateFiles, ours: CertificateFiles
) -> tuple[ProbeOutcome, ProbeOutcome]:
    """(the server by its own name, any server through the gateway)."""

    async def main() -> tuple[ProbeOutcome, ProbeOutcome]:
        async with through_a_gateway(at, ours) as (prober, gateway):
            server = await prober.server(Destination("dc2", "s1", ("192.0.2.2", 8300)))
            return server, await prober.gateway(gateway, "dc2")

    with consul(tmp_path / "consul", theirs) as at:
        return run_blocking(main())


def test_a_good_server_responds(tmp_path: Path) -> None:
    authority = TestAuthority(tmp_path)
    server, gateway = look(tmp_path, authority.server("s1", "dc2"), authority.server("s1", "dc1"))
    assert server.is_ok
    assert gateway.is_ok
    assert server.round_trip_s


def test_a_certificate_without_the_nodes_name(tmp_path: Path) -> None:
    authority = TestAuthority(tmp_path)
    theirs = authority.issue("plain", ("server.dc2.consul", "localhost"))
    server, gateway = look(tmp_path, theirs, authority.server("s1", "dc1"))
    assert gateway.is_ok
    assert server.failure is not None
    assert (server.failure.hop, server.failure.cause) == (DialStage.TLS, handshakes.MISSING_NAME)
    assert server.failure.offered == ("server.dc2.consul", "localhost")


def test_consul_refuses_our_certificate_of_another_authority(tmp_path: Path) -> None:
    """Go sends "bad certificate" for what OpenSSL calls an unknown CA."""
    authority = TestAuthority(tmp_path)
    other = TestAuthority(tmp_path, "other")
    alien = other.server("s1", "dc1")
    ours = CertificateFiles(authority.ca_file, alien.certificate, alien.key)
    server, _ = look(tmp_path, authority.server("s1", "dc2"), ours)
    assert server.failure is not None
    assert server.failure.hop is DialStage.TLS
    assert server.failure.cause in (
        handshakes.OUR_CERTIFICATE_REFUSED,
        handshakes.OUR_AUTHORITY_UNKNOWN,
    )


def test_consul_refuses_our_expired_certificate(tmp_path: Path) -> None:
    authority = TestAuthority(tmp_path)
    ours = authority.server("s1", "dc1", expired=True)
    server, _ = look(tmp_path, authority.server("s1", "dc2"), ours)
    assert server.failure is not None
    assert server.failure.hop is DialStage.TLS
    assert server.failure.cause in (
        handshakes.OUR_CERTIFICATE_REFUSED,
        handshakes.OUR_CERTIFICATE_EXPIRED,
    )
