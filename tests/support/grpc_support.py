"""A gRPC client for the server port that reads only when asked to, and a decoder of events."""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import unquote

from h2 import events
from h2.connection import H2Connection

from proconsul.net.stream import Stream
from proconsul.rpc.client.direct_dialer import DirectDialer
from proconsul.rpc.dialer import Destination, Dialer, Purpose
from proconsul.server.grpc.services import SUBSCRIBE
from tests.support import protobuf_wire
from tests.support.protobuf_wire import ProtoReader, read_fields


class StatusError(Exception):
    """The call has ended. The text is `<status>: <message>`, or `reset`."""


@dataclass
class Reply:
    data: bytearray = field(default_factory=bytearray)
    headers: dict[bytes, bytes] = field(default_factory=dict)
    end: str = ""


def message(fields: dict[int, Any]) -> bytes:
    return b"".join(protobuf_wire.field(*pair) for pair in fields.items())


class GrpcClient:
    def __init__(self, stream: Stream) -> None:
        self.stream = stream
        self.http2 = H2Connection()
        self.replies: dict[int, Reply] = defaultdict(Reply)
        self.http2.initiate_connection()

    async def flush(self) -> None:
        await self.stream.write(self.http2.data_to_send())

    async def call(self, path: str, body: bytes | None = b"", **metadata: str) -> int:
        """Starts a call and returns its stream. Without a body, the request stays open."""
        stream_id = self.http2.get_next_available_stream_id()
        headers = {":method": "POST", ":scheme": "http", ":authority": "server", ":path": path}
        headers["content-type"] = "application/grpc"
        headers |= {name.replace("_", "-"): value for name, value in metadata.items()}
        self.http2.send_headers(stream_id, list(headers.items()))
        if body is not None:
            self.http2.send_data(stream_id, len(body).to_bytes(5))
            self.http2.send_data(stream_id, body, end_stream=True)
        await self.flush()
        return stream_id

    async def receive(self, stream_id: int) -> bytes:
        """Returns the next message. Raises `StatusError` after the last one, and `EOFError`."""
        reply = self.replies[stream_id]
        while len(reply.data) < (end := 5 + int.from_bytes(reply.data[:5])):
            if reply.end:
                raise StatusError(reply.end)
            await self._read()
        result = bytes(reply.data[5:end])
        del reply.data[:end]
        return result

    async def _read(self) -> None:
        if not (data := await self.stream.read()):
            raise EOFError
        for event in self.http2.receive_data(data):
            reply = self.replies[getattr(event, "stream_id", 0)]
            match event:
                case events.DataReceived():
                    reply.data += event.data
                    self.http2.acknowledge_received_data(len(event.data), event.stream_id)
                case events.ResponseReceived() | events.TrailersReceived():
                    reply.headers.update(event.headers)
                case events.StreamEnded():
                    text = unquote(reply.headers[b"grpc-message"])
                    reply.end = f"{int(reply.headers[b'grpc-status'])}: {text}"
                case events.StreamReset():
                    reply.end = reply.end or "reset"
        await self.flush()

    async def subscribe(
        self, topic: int, name: str = "", token: str = "", index: int = 0, datacenter: str = ""
    ) -> int:
        subject: dict[int, Any] = {10: message({1: name})} if name else {9: True}
        request = {1: topic, 3: token, 4: index, 5: datacenter, **subject}
        return await self.call(SUBSCRIBE, message(request))

    async def snapshot(self, stream_id: int) -> tuple[int, list[bytes]]:
        """Returns the index of a snapshot, and its events about single rows."""
        rows: list[bytes] = []
        while not ProtoReader(event := await self.receive(stream_id)).integer(2):
            rows += unbatched(event)
        return ProtoReader(event).integer(1), rows


def unbatched(event: bytes) -> list[Any]:
    if 4 not in dict(read_fields(event)):
        return [event]
    return [inner for _, inner in read_fields(ProtoReader(event).data(4))]


@asynccontextmanager
async def connected(
    address: tuple[str, int], dialer: Dialer | None = None
) -> AsyncIterator[GrpcClient]:
    deadline = asyncio.get_running_loop().time() + 30
    to = Destination("dc1", "s1", address)
    stream = await (dialer or DirectDialer()).dial(to, Purpose.RPC_GRPC, deadline)
    try:
        yield GrpcClient(stream)
    finally:
        stream.abort()
