"""What strangers and hostile dialers can do at the port for peers."""

import asyncio
import ssl
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Any
from unittest import mock
from uuid import uuid4

import pytest

from proconsul.domain.peering import resources as r
from proconsul.domain.peering.types import RemoteInfo
from proconsul.federation.membership.condition import ConditionObserver
from proconsul.net import tcp
from proconsul.net.stream import StreamError
from proconsul.peering import port, protocol, session, streams, tracker
from proconsul.peering.tracker import StreamFault
from proconsul.proto import peerstream_pb2 as pb
from proconsul.rpc.grpc.call import GrpcError, Status
from proconsul.rpc.grpc.client import GrpcClient
from proconsul.rpc.grpc.public import DELTA_ADS
from proconsul.rpc.policy import ServerCondition
from tests.support.peered_servers import RawPeer, Site, drain, one_site, receive, send
from tests.support.waiting import until

SIGN = "/hashicorp.consul.connectca.ConnectCAService/Sign"
LOGIN = "/hashicorp.consul.acl.ACLService/Login"


@pytest.fixture
async def site() -> AsyncIterator[Site]:
    async with one_site() as running:
        yield running


@pytest.fixture
async def peer(site: Site) -> RawPeer:
    return RawPeer(site, await site.token())


async def test_the_port_is_closed_until_the_first_token(site: Site) -> None:
    with pytest.raises(tcp.ConnectError):
        await tcp.connect(site.address, asyncio.get_running_loop().time() + 30)
    assert await RawPeer(site, await site.token()).exchange()


async def test_a_token_works_once_even_for_concurrent_callers(site: Site, peer: RawPeer) -> None:
    results = await asyncio.gather(*(peer.exchange() for _ in range(5)), return_exceptions=True)
    denied = [result.status for result in results if isinstance(result, GrpcError)]
    assert denied == [Status.PERMISSION_DENIED] * 4
    with pytest.raises(GrpcError, match="invalid peering establishment secret"):
        await peer.exchange("")  # the stored one is empty now
    assert (refused := site.status.refused_attempt)
    assert (refused.cause, refused.count, site.cause) == (StreamFault.TOKEN_REFUSED, 5, None)


async def test_a_replaced_server_neither_issues_nor_activates_a_secret(peer: RawPeer) -> None:
    state = ServerCondition(replacement="it was replaced")
    replaced = mock.patch.object(ConditionObserver, "condition", return_value=state)
    with replaced, pytest.raises(GrpcError):
        await peer.exchange()
    secret = await peer.exchange()
    async with AsyncExitStack() as stack:
        with replaced, pytest.raises(GrpcError):
            await stack.enter_async_context(peer.stream(secret))
        await stack.enter_async_context(peer.stream(secret))


async def test_only_the_latest_stream_secret_opens_a_stream(site: Site, peer: RawPeer) -> None:
    async def is_refused(secret: str) -> bool:
        try:
            async with peer.stream(secret):
                return False
        except GrpcError as error:
            return error.status is Status.PERMISSION_DENIED

    assert await is_refused("")
    assert await is_refused(peer.token.establishment_secret)
    old = await peer.exchange()
    async with peer.stream(old) as first:
        new = await RawPeer(site, await site.token()).exchange()
        assert site.status.is_connected
        assert not await is_refused(new)
        with pytest.raises(StreamError):
            await drain(first)
    assert await is_refused(old)
    assert await is_refused("é" * 36)
    assert site.status.refused_attempt
    assert site.status.refused_attempt.cause is StreamFault.SECRET_REFUSED


async def test_a_new_stream_replaces_one_that_may_be_dead_but_not_endlessly(
    site: Site, peer: RawPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(streams, "OPENINGS_PER_S", 0)
    secret = await peer.exchange()
    async with AsyncExitStack() as stack:
        for _ in range(streams.OPENINGS_BURST):
            await stack.enter_async_context(peer.stream(secret))
        with pytest.raises(GrpcError, match="too many streams"):
            await stack.enter_async_context(peer.stream(secret))
        assert site.status.is_connected
    await until(lambda: site.cause is StreamFault.CLOSED)


async def test_the_dialers_description_of_itself_is_stored_only_if_it_is_plain(
    site: Site, peer: RawPeer
) -> None:
    remote = {"datacenter": "west", "partition": "\x1b[2J", "locality": {"zone": "z" * 9999}}
    async with peer.stream(await peer.exchange(), remote=remote):
        assert site.row
        assert site.row.remote == RemoteInfo(datacenter="west")


async def test_the_peers_name_reaches_no_other_service_of_a_shared_port(tmp_path: Path) -> None:
    async with one_site(shared=tmp_path) as site:
        peer = RawPeer(site, await site.token())
        await until(lambda: site.server.context.store.metadata.row("server-management-token").value)
        assert await peer.exchange()  # although the port demands certificates of others
        for path in (DELTA_ADS, SIGN, LOGIN):
            with pytest.raises(GrpcError, match="only PeerStreamService"):
                await peer.unary(path)
        assert b"\x15\x03" in await _hello_in_two_records(peer)  # an alert, and no ServerHello
        assert not site.others


async def _hello_in_two_records(peer: RawPeer) -> bytes:
    """A gateway finds the name in such a ClientHello, but a look at the first record does not."""
    outgoing = ssl.MemoryBIO()
    tls = peer.tls().wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname=peer.token.server_name)
    with suppress(ssl.SSLWantReadError):
        tls.do_handshake()
    hello = outgoing.read()
    plain = await tcp.connect(peer.address, asyncio.get_running_loop().time() + 30)
    for part in (hello[5:25], hello[25:]):
        await plain.write(hello[:3] + len(part).to_bytes(2) + part)
    response = await plain.read_exactly(2)
    plain.abort()
    return response


async def test_anonymous_connections_are_few_and_cannot_lock_the_peer_out(
    site: Site, peer: RawPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(port, "ANONYMOUS_MAX", 3)
    async with peer.stream(secret := await peer.exchange()), AsyncExitStack() as stack:
        strangers = [
            await stack.enter_async_context(GrpcClient(await peer.handshake(), "stranger"))
            for _ in range(6)
        ]
        await until(lambda: [bool(row.failure) for row in strangers] == [True] * 3 + [False] * 3)
        assert site.status.is_connected
        await stack.enter_async_context(peer.stream(secret))


async def test_an_anonymous_connection_has_little_time_few_calls_and_few_bytes(
    peer: RawPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(GrpcError, match="request exceeds 16384 bytes"):
        await peer.unary(protocol.STREAM_RESOURCES, bytes(20_000))
    async with GrpcClient(await peer.handshake(), "busy") as busy, AsyncExitStack() as stack:
        for _ in range(port.CALLS_MAX + 1):
            stack.enter_context(busy.call(protocol.STREAM_RESOURCES))
        await until(lambda: busy.failure, timeout_s=port.ANONYMOUS_S / 2)
    monkeypatch.setattr(port, "ANONYMOUS_S", 0.2)
    with suppress(StreamError):  # on a busy machine, the handshake takes longer
        async with GrpcClient(await peer.handshake(), "idle") as idle:
            await until(lambda: idle.failure)


@pytest.mark.parametrize(
    "message",
    [
        {"request": {"resource_url": "secrets"}},
        {"response": {"resource_url": "secrets"}},
        {"response": {"resource_url": r.SERVICE_URL, "nonce": "n" * 65}},
        {"response": {"resource_id": "x" * protocol.MESSAGE_BYTES_MAX}},
    ],
    ids=["subscription", "resource", "nonce", "size"],
)
async def test_a_violation_of_the_protocol_ends_the_stream(
    site: Site, peer: RawPeer, message: dict[str, Any]
) -> None:
    async with peer.stream(await peer.exchange()) as stream:
        sending = asyncio.create_task(send(stream, **message))
        with pytest.raises(GrpcError):
            await drain(stream)
        sending.cancel()
    assert site.cause is StreamFault.PROTOCOL


async def test_a_silent_peer_loses_its_stream(
    site: Site, peer: RawPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(session, "SILENCE_S", 0.1)
    async with peer.stream(await peer.exchange()):
        await until(lambda: site.cause is StreamFault.SILENT)


async def test_a_peer_that_never_reads_is_still_read_and_its_refusals_stay_bounded(
    site: Site, peer: RawPeer
) -> None:
    async with peer.stream(await peer.exchange()) as stream:
        for number in range(1000):  # their NACKs exceed the window of HTTP/2
            resource = pb.Response(nonce="1", resource_url=r.SERVICE_URL, resource_id=f"\n{number}")
            await send(stream, response=resource)
        await until(lambda: "?999" in site.status.refused_imports)
        assert len(site.status.refused_imports) == tracker.REFUSALS_MAX


async def test_the_peers_refusal_is_shown_until_it_accepts_the_resource(
    site: Site, peer: RawPeer
) -> None:
    async def reply(**fields: Any) -> None:
        while not (nonce := (await receive(stream)).response.nonce):
            pass
        await send(stream, request={"resource_url": r.SERVICE_LIST_URL, "nonce": nonce, **fields})

    async with peer.stream(await peer.exchange()) as stream:
        await send(stream, request={"resource_url": r.SERVICE_LIST_URL})
        await reply(error={"message": "no\x1b" + "o" * 9999})
        await until(lambda: site.status.refused_exports)
        assert site.status.refused_exports == {"(list of services)": "no?" + "o" * 297}
        await site.export("web")
        await reply()
        await until(lambda: not site.status.refused_exports)


async def test_a_stream_must_begin_with_its_secret(peer: RawPeer) -> None:
    subscription = pb.ReplicationMessage(request=pb.Request(resource_url=r.SERVICE_URL))
    with pytest.raises(GrpcError, match="must be: Open"):
        await peer.unary(protocol.STREAM_RESOURCES, subscription.SerializeToString())


async def test_an_unknown_peering_leaves_no_record(site: Site, peer: RawPeer) -> None:
    with pytest.raises(GrpcError, match=protocol.UNKNOWN_PEERING):
        async with peer.stream("secret", peering_id=(unknown := str(uuid4()))):
            pass
    assert site.server.peering.tracker.status(unknown) == tracker.StreamRecord()


async def test_a_wrong_secret_neither_opens_a_peering_nor_spends_its_token(peer: RawPeer) -> None:
    with pytest.raises(GrpcError) as refusal:
        await peer.exchange(str(uuid4()))
    assert refusal.value.status is Status.PERMISSION_DENIED
    assert await peer.exchange()


async def test_a_token_of_an_unknown_peering_is_refused(peer: RawPeer) -> None:
    request = pb.ExchangeRequest(
        peering_id=str(uuid4()), establishment_secret=peer.token.establishment_secret
    )
    with pytest.raises(GrpcError) as refusal:
        await peer.unary(protocol.EXCHANGE_SECRET, request.SerializeToString())
    assert refusal.value.status is Status.PERMISSION_DENIED
