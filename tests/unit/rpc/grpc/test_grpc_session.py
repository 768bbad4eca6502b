"""The limits of a gRPC connection, in virtual time."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext, suppress
from typing import Any

import pytest

from proconsul.net import http2
from proconsul.net.stream import StreamError
from proconsul.rpc.grpc import session as grpc
from proconsul.rpc.limits import SharedLimits
from proconsul.runtime import clients
from tests.support.grpc_support import GrpcClient, StatusError
from tests.support.memory_stream import memory_pair

pytestmark = pytest.mark.virtual_time


@asynccontextmanager
async def grpc_session() -> AsyncIterator[tuple[GrpcClient, asyncio.Task[None]]]:
    """Yields a client of a server that repeats a request 1,000 times. Nothing may stay behind."""

    async def handle(call: grpc.GrpcCall) -> None:
        clients.client.set("authenticated")
        await call.send(await call.request() * 1000)

    tasks_before = asyncio.all_tasks()
    ends: Any = memory_pair()
    limits = SharedLimits()
    session = grpc.GrpcSession(ends[1], handle, limits, nullcontext)
    serving = asyncio.create_task(session.serve())
    async with asyncio.timeout(1000):
        yield GrpcClient(ends[0]), serving
        ends[0].abort()
        with suppress(StreamError):
            await serving
    assert limits.unfinished.total == limits.unsent.total == 0
    assert asyncio.all_tasks() == tasks_before


async def test_responses_share_the_window_of_the_connection() -> None:
    async with grpc_session() as (client, _):
        streams = {await client.call("/", bytes([n]) * 200): n for n in range(5)}
        for stream, n in streams.items():
            assert await client.receive(stream) == bytes([n]) * 200_000
            with pytest.raises(StatusError, match=r"^0: "):
                await client.receive(stream)


@pytest.mark.parametrize("body", [None, bytes(200)], ids=["request", "response"])
async def test_a_stalled_call_is_reset_and_the_connection_stays(body: bytes | None) -> None:
    async with grpc_session() as (client, _):
        stream = await client.call("/", body)
        await asyncio.sleep(grpc.STALL_S + 1)
        with pytest.raises(StatusError, match="reset"):
            await client.receive(stream)
        assert await client.receive(await client.call("/", b"a"))


async def test_a_large_request_is_refused() -> None:
    async with grpc_session() as (client, _):
        with pytest.raises(StatusError, match="3: request exceeds"):
            await client.receive(await client.call("/", bytes(grpc.REQUEST_BYTES_MAX)))


async def test_an_idle_peer_stays_for_as_long_as_it_responds_to_pings() -> None:
    async with grpc_session() as (client, serving):
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(client.receive(1), 10 * grpc.KEEPALIVE_S)
        assert not serving.done()
        await asyncio.wait_for(serving, 2 * grpc.KEEPALIVE_S + 1)


async def test_frames_are_read_in_the_time_of_the_client_that_the_handler_identified(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    flows = []

    async def checkpoint() -> None:
        flows.append(clients.client.get())
        await asyncio.sleep(0.001)

    monkeypatch.setattr(http2, "checkpoint", checkpoint)
    async with grpc_session() as (client, _):
        await client.receive(await client.call("/", b"a"))
    assert (flows[0], flows[-1]) == ("", "authenticated")


ATTACKS = {
    "endless frame": bytes.fromhex("ffffff 00 00 00000001") + bytes(70_000),
    "settings flood": bytes.fromhex("000000 04 00 00000000") * 100,
    "continuation flood": bytes.fromhex("000000 01 00 00000001" + "000000 09 00 00000001" * 100),
    "header bomb": bytes.fromhex("001000 01 04 00000001" + "90" * 4096),
}


@pytest.mark.parametrize("name", ATTACKS)
async def test_an_attack_closes_the_connection(name: str) -> None:
    async with grpc_session() as (client, serving):
        await client.flush()
        await client.stream.write(ATTACKS[name])
        await asyncio.wait_for(serving, 1)


@pytest.mark.ci
async def test_corrupted_traffic_raises_nothing(caplog: pytest.LogCaptureFixture) -> None:
    rng = random.Random(1)
    for _ in range(200):
        async with grpc_session() as (client, serving):
            near, far = memory_pair()
            recorder = GrpcClient(near)
            recorder.http2.reset_stream(await recorder.call("/", b"a"))
            await recorder.call("/", bytes(70))
            data = bytearray(await far.read())
            for _ in range(rng.randrange(4)):
                data[rng.randrange(len(data))] = rng.randrange(rng.choice((10, 256)))
            await client.stream.write(bytes(data))
            await serving
    assert not [record for record in caplog.records if record.exc_info]
