"""What a peer of HTTP/2 can make either side keep."""

import asyncio
import struct
from contextlib import ExitStack
from unittest.mock import Mock

import pytest

from proconsul.net.http2_client import exchange
from proconsul.net.stream import StreamError
from proconsul.rpc.grpc.call import GrpcCall
from proconsul.rpc.grpc.client import GrpcClient
from proconsul.rpc.grpc.public import PENDING_CALLS_MAX, PublicServer
from proconsul.rpc.grpc.service import GrpcMethod
from proconsul.runtime.scope import TaskScope
from proconsul.settings.limits import Performance
from tests.property.costly_inputs import END_HEADERS, SETTINGS, frame, unknown_settings
from tests.support.memory_stream import memory_pair

pytestmark = pytest.mark.deadline(30)


async def test_a_grpc_client_keeps_only_known_settings_and_a_small_header_table() -> None:
    ours, theirs = memory_pair()
    table = 1
    window = 4
    unknown = 999
    theirs.write_nowait(
        frame(SETTINGS, 0, 0, struct.pack(">HIHIHI", table, 1 << 30, unknown, 1, window, 7))
    )
    async with GrpcClient(ours, "server") as client:
        http2 = client._driver.http2
        assert http2.remote_settings[window] == 7
        assert unknown not in http2.remote_settings
        assert http2.encoder.header_table_size == 4096


@pytest.mark.parametrize(
    ("response", "error"),
    [
        (unknown_settings(101, 0), "too many settings"),
        (frame(5, END_HEADERS, 1, b"\0\0\0\2\x82\x84\x87"), "ProtocolError"),
    ],
    ids=["settings", "push"],
)
async def test_a_health_check_refuses_costly_frames(response: bytes, error: str) -> None:
    reader = asyncio.StreamReader()
    reader.feed_data(response)
    reader.feed_eof()
    fields = [(b":method", b"GET"), (b":scheme", b"https"), (b":authority", b"a"), (b":path", b"/")]
    with pytest.raises(ValueError, match=error):
        await anext(exchange(reader, Mock(), fields, b""))


async def test_only_calls_without_a_response_count_against_the_limit_of_a_connection() -> None:
    async def echo(call: GrpcCall) -> None:
        while message := await call.receive(99):
            await call.send(message)

    ours, theirs = memory_pair()
    async with TaskScope("server") as scope:
        _ = scope.spawn(
            "serve", PublicServer([GrpcMethod("/echo", echo)], Performance()).serve(theirs)
        )
        async with GrpcClient(ours, "server") as client:
            with ExitStack() as stack:
                calls = [
                    stack.enter_context(client.call("/echo")) for _ in range(PENDING_CALLS_MAX + 1)
                ]
                with pytest.raises(StreamError, match="reset"):
                    await calls[-1].receive(99)
                await calls[0].send(b"first")
                assert await calls[0].receive(99) == b"first"
                later = stack.enter_context(client.call("/echo"))
                await later.send(b"later")
                assert await later.receive(99) == b"later"
