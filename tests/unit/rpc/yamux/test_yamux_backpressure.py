"""Many long responses do not break the connection that they share with other calls."""

import asyncio
from contextlib import AsyncExitStack

from proconsul.net import tcp, tcp_server
from proconsul.rpc.yamux.session import CONTROL_BACKLOG_BYTES, YamuxSession
from proconsul.rpc.yamux.stream import YamuxStream
from tests.support.waiting import until

STREAMS = 200
RESPONSE = bytes(range(256)) * 1200


async def test_a_slow_reader_gets_all_responses_and_a_short_one_overtakes_them() -> None:
    async with AsyncExitStack() as stack, asyncio.timeout(60):
        accepted: list[YamuxStream] = []
        sessions: list[YamuxSession] = []

        async def serve(stream: tcp.TcpStream) -> None:
            sessions.append(YamuxSession(stream, client=False, on_stream=accepted.append))
            await sessions[0].wait_closed()

        server = tcp_server.TcpServer(serve)
        stack.push_async_callback(server.aclose)
        await server.start("127.0.0.1", 0)
        connection = await tcp.connect(server.address, asyncio.get_running_loop().time() + 30)
        client = YamuxSession(connection, client=True)
        stack.callback(client.abort)
        *long, short = [await client.open_stream() for _ in range(STREAMS + 1)]
        await until(lambda: len(accepted) == STREAMS + 1)

        connection.pause_reading()
        for stream in accepted[:-1]:
            stream.write_nowait(RESPONSE)
        accepted[-1].write_nowait(b"short")
        await asyncio.sleep(0)
        assert sessions[0].lower.write_buffer_size < CONTROL_BACKLOG_BYTES
        connection.resume_reading()

        assert await short.read() == b"short"
        assert connection.bytes_received < STREAMS * len(RESPONSE) / 4
        for stream in long:
            assert await stream.read_exactly(len(RESPONSE)) == RESPONSE
