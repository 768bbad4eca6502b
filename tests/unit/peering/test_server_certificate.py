"""Who gets the certificate that peers trust, and how it follows the CA."""

import asyncio
from contextlib import aclosing
from copy import replace
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

from proconsul.app.secure_ports import grpc_context
from proconsul.domain.errors import DomainError, PermissionDeniedError
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.ca.spiffe import LeafNameError, leaf_dns_name
from proconsul.domain.peering.types import Peering, PeeringWriteRequest, Secret, SecretsRequest
from proconsul.domain.system_metadata import SERVER_TOKEN
from proconsul.mesh.ca import leaf
from proconsul.mesh.ca.leaf_request import LeafRequest, signing_request
from proconsul.net import trust
from proconsul.net.stream import PushStream
from proconsul.net.tcp_server import TcpServer
from proconsul.net.tls import server_handshake
from proconsul.peering.tracker import StreamFault
from proconsul.settings.tls import Tls
from proconsul.util.address import host_port
from tests.support.certs import TestAuthority
from tests.support.peered_servers import RawPeer, one_site
from tests.support.server_support import LOOPBACK
from tests.support.single_server import call, leading_server
from tests.support.waiting import until

SERVERS = LeafRequest("dc1", is_server=True)


async def test_only_the_servers_token_gets_the_certificate_and_it_has_one_name() -> None:
    async with one_site() as site:
        _, csr = signing_request(SERVERS, "elsewhere.consul")
        for token in ({}, {"token": ""}):  # by default, the call has a management token
            with pytest.raises(PermissionDeniedError):
                await site.call("ConnectCA.Sign", csr=csr, **token)
        peer = RawPeer(site, await site.token())
        stream = await peer.handshake()
        stream.abort()
        domain = peer.token.server_name.partition(".peering.")[2]
        assert stream.peer.dns_names == (f"server.dc1.peering.{domain}",)
        assert stream.peer.uris == (f"spiffe://{domain}/agent/server/dc/dc1",)
        with pytest.raises(PermissionDeniedError):
            await site.call("ConnectCA.Sign", csr=csr)
        own = site.server.store.metadata.row(SERVER_TOKEN).value
        _, csr = signing_request(LeafRequest("dc2", is_server=True), domain)
        with pytest.raises(DomainError, match="different datacenter"):
            await site.call("ConnectCA.Sign", csr=csr, token=own)


async def test_auto_encrypt_does_not_hand_out_the_certificate_even_without_acls() -> None:
    async with leading_server(acl_enabled=False, auto_encrypt_allow_tls=True) as server:
        with pytest.raises(DomainError, match="must be an agent ID"):
            await call(server, "AutoEncrypt.Sign", csr=signing_request(SERVERS, "a.consul")[1])


@pytest.mark.parametrize("domain", ["consul", "example"])
@pytest.mark.parametrize("name", ["Server.dc1.peering.id.consul.", "*.ingress.peering.id.consul"])
def test_no_service_or_agent_gets_the_name(name: str, domain: str) -> None:
    for service in ("", "ingress"):
        with pytest.raises(LeafNameError, match="names of servers"):
            leaf_dns_name(name, domain, service, is_ingress_host=bool(service))


async def test_an_old_token_verifies_the_server_after_two_rotations(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def certificate() -> str:
        stream = await peer.handshake()
        stream.abort()
        return stream.peer.certificate_id

    monkeypatch.setattr(leaf, "SPREAD_S", 0.0)
    async with one_site() as site, asyncio.timeout(60):
        peer = RawPeer(site, await site.token())
        for bits in (384, 521):
            before = await certificate()
            config = site.server.store.connect.config().value
            assert config
            await site.call("ConnectCA.ConfigurationSet", config=_with_key(config, bits))
            while await certificate() == before:  # noqa: ASYNC110 - only a handshake shows it
                await asyncio.sleep(0.05)
        assert await peer.exchange()


async def test_the_dialer_sends_no_secret_to_a_service_that_has_the_servers_name(
    tmp_path: Path,
) -> None:
    """Consul's CA signs any DNS name for any service."""

    async def impostor(plain: PushStream) -> None:
        stream = await server_handshake(plain, tls, deadline=asyncio.get_running_loop().time() + 30)
        received.append(await stream.read())

    name = "server.dc1.peering.id.consul"
    received = list[bytes]()
    files = TestAuthority(tmp_path).issue("web", [name])
    tls = grpc_context(Tls(cert_file=files.certificate, key_file=files.key))
    tls.sni_callback = None
    async with one_site() as site, aclosing(TcpServer(impostor)) as listener:
        await listener.start(LOOPBACK, 0)
        peering = Peering(
            id=str(uuid4()), name="peer", peer_id=str(uuid4()), peer_server_name=name,
            peer_ca_pems=trust.read_authorities(files.ca),
            peer_server_addresses=[host_port(listener.address)],
        )  # fmt: skip
        secret = SecretsRequest(peering.id, dial=Secret(str(uuid4())))
        await site.server.context.apply(
            MessageType.PEERING_WRITE, PeeringWriteRequest(peering, secret)
        )
        await until(lambda: site.cause is StreamFault.UNTRUSTED)
        assert site.status.failure
        assert "not one of the peer's servers" in site.status.failure.detail
    assert not any(received)


def _with_key(config: Any, bits: int) -> Any:
    return replace(config, config={"PrivateKeyType": "ec", "PrivateKeyBits": bits})
