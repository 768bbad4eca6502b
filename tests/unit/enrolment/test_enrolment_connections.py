"""The two ends of an enrolment connection, each against a hostile peer."""

import asyncio
import ssl
from contextlib import ExitStack, suppress
from copy import replace

import pytest

from proconsul.cluster import tls_files
from proconsul.dev.ports import free_port
from proconsul.domain.base import encode
from proconsul.domain.enrolment.agent_ca import AgentName
from proconsul.domain.enrolment.invitations import InvitationLine, InviteRequest
from proconsul.domain.errors import DomainError
from proconsul.enrolment import client as joiner
from proconsul.enrolment.client import enrol
from proconsul.net.buffer import StreamError
from proconsul.net.stream import PeerInfo
from proconsul.net.tcp import TcpStream, connect
from proconsul.net.tcp_server import TcpServer
from proconsul.net.tls import client_handshake, server_handshake
from proconsul.net.tls_config import TlsConfig, TlsContexts
from proconsul.net.tls_errors import TlsError
from proconsul.pki.agent_ca import new_key
from proconsul.rpc.client.connection import RpcClientStream
from proconsul.rpc.dialer import Purpose
from proconsul.rpc.errors import TransportError
from proconsul.rpc.server import enrolment
from proconsul.runtime.scope import TaskScope
from proconsul.util import defaults
from proconsul.util.address import Address
from proconsul.util.errors import ProconsulError, RemoteError
from tests.support.enrolment_support import ROOT, Cluster, applicant, started_primary
from tests.support.waiting import until

LINE = InvitationLine("secret", (b"p" * 32,), "dc2", "consul", ("server",), "dc1", (), ())

cluster = pytest.fixture(started_primary, name="cluster")


def _deadline() -> float:
    return asyncio.get_running_loop().time() + 30


def _anonymous(*alpn: str) -> ssl.SSLContext:
    context = TlsContexts(TlsConfig()).client(verify=False)
    context.set_alpn_protocols(alpn)
    return context


async def _call(address: Address, alpn: list[str], *calls: tuple[str, bytes]) -> None:
    tcp = await connect(address, _deadline())
    try:
        stream = RpcClientStream(
            await client_handshake(tcp, _anonymous(*alpn), deadline=_deadline())
        )
        for call in calls:
            await stream.call(*call)
    finally:
        tcp.abort()


def test_any_damage_to_the_line_is_noticed_but_wrapping_is_not_damage() -> None:
    text = LINE.encode()
    assert InvitationLine.parse(f" {text[:40]}\r\n{text[40:]}\n") == LINE
    for at, char in enumerate(text):
        for other in ("B" if char == "A" else "A", "", "é"):
            for damaged in (text[:at] + other, text[:at] + other + text[at + 1 :]):
                with pytest.raises(DomainError, match="damaged"):
                    InvitationLine.parse(damaged)


async def test_a_peer_without_a_certificate_can_only_enrol(cluster: Cluster) -> None:
    address = cluster.first.config.addresses.rpc_advertise
    rpc = Purpose.RPC_SINGLE.alpn
    invite = ("Invitation.Create", encode(InviteRequest(token=ROOT, target="dc1")))
    roots = ("Enrolment.Roots", b"\x80")
    await _call(address, [enrolment.ALPN], roots)
    for alpn in ([enrolment.ALPN], [rpc, enrolment.ALPN], [Purpose.RAFT.alpn, enrolment.ALPN]):
        with pytest.raises(RemoteError, match="only enrolment"):
            await _call(address, alpn, invite)
    for alpn in ([rpc], [rpc, f"x\x0f{enrolment.ALPN}"]):
        with pytest.raises((TlsError, TransportError)):
            await _call(address, alpn, invite)
    for calls in ([roots, roots], [("Invitation.Redeem", encode("x" * 20_000))]):
        with pytest.raises(TransportError):
            await _call(address, [enrolment.ALPN], *calls)
    for body in (
        b"\x80",
        b"\xc0",
        b"\x91" * 30 + b"\x01",
        encode({"Secret": "", "Applicant": None}),
    ):
        with pytest.raises(RemoteError):
            await _call(address, [enrolment.ALPN], ("Invitation.Redeem", body))
    assert not await cluster.invitations()


async def test_a_hello_may_arrive_in_parts_and_a_silent_peer_is_dropped(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(enrolment, "REQUEST_S", 0.01)
    incoming = ssl.MemoryBIO()
    outgoing = ssl.MemoryBIO()
    tls = _anonymous(enrolment.ALPN).wrap_bio(incoming, outgoing)
    tcp = await connect(cluster.first.config.addresses.rpc_advertise, _deadline())
    with suppress(ssl.SSLWantReadError):
        tls.do_handshake()
    for size in (1, 3, 50, -1):
        await tcp.write(outgoing.read(size))
        await asyncio.sleep(0.01)
    while data := await tcp.read():
        incoming.write(data)
        with suppress(ssl.SSLWantReadError):
            tls.do_handshake()
        await tcp.write(outgoing.read())
    tcp.abort()
    assert tls.selected_alpn_protocol() == enrolment.ALPN


async def test_an_impostor_never_sees_the_secret(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    line = await cluster.invite("dc1", "client", uses=2)
    key = new_key()
    client = await enrol(line, applicant("server", key=key))
    other_ca = tls_files.create_first(cluster.directory / "x", AgentName("dc1", "s1", True))
    forged = (cluster.directory / "x" / defaults.AGENT_CERT_FILE).read_text()
    called: list[str] = []

    async def dispatch(method: str, _body: bytes, _peer: PeerInfo) -> list[bytes]:
        called.append(method)
        return [encode(bundle)]

    async def serve(tcp: TcpStream) -> None:
        contexts = TlsContexts(TlsConfig(cert_pem=pem, key_pem=pem))
        context = contexts.server(client_certificate=False, alpn=(enrolment.ALPN,))
        with suppress(StreamError):
            secure = await server_handshake(tcp, context, deadline=_deadline())
            if request := await enrolment.read_request(secure):
                await secure.write(await enrolment.respond(dispatch, request, secure.peer))
            await secure.aclose()

    impostor = TcpServer(serve, name="impostor")
    await impostor.start("127.0.0.1", 0)
    misled = replace(line, servers=(impostor.address,))
    monkeypatch.setattr(joiner, "RETRY_S", 0.01)
    for case in (
        (forged, other_ca.certificate),
        (forged, ""),
        (forged, client.roots[0] + other_ca.certificate),
        (client.certificate + key, client.roots[0]),
    ):
        pem, bundle = case
        called.clear()
        async with TaskScope("join") as scope:
            _ = scope.spawn("enrol", enrol(misled, applicant("web")))
            await until(lambda: len(called) >= 3)  # at least one whole attempt
        assert set(called) == {"Enrolment.Roots"}
    await enrol(line, applicant("web"), via=[impostor.address])
    await impostor.aclose()
    assert set(called) == {"Enrolment.Roots"}


async def test_an_unreachable_gateway_is_named_with_a_remedy() -> None:
    port = free_port()
    line = replace(LINE, gateways=(("127.0.0.1", port),))
    with pytest.raises(ProconsulError, match=rf"(?s)127.0.0.1:{port}.*firewall.*-via"):
        await enrol(line, applicant("s1", "server"), timeout_s=0.05)


@pytest.mark.ci
async def test_neither_idle_connections_nor_junk_calls_keep_a_machine_from_enrolling(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(enrolment, "REQUEST_S", 600.0)
    monkeypatch.setattr(joiner, "RETRY_S", 600.0)
    address = cluster.first.config.addresses.rpc_advertise
    line = await cluster.invite("dc1", "client")
    context = _anonymous(enrolment.ALPN)
    with ExitStack() as idle:
        for _ in range(cluster.first.config.limits.rpc_max_conns_per_client + 32):
            tcp = await connect(address, _deadline())
            idle.callback(tcp.abort)
            with suppress(TlsError):
                await client_handshake(tcp, context, deadline=_deadline())
        for _ in range(250):
            await _call(address, [enrolment.ALPN], ("Enrolment.Roots", b"\x80"))
        assert (await enrol(line, applicant("web"))).certificate
