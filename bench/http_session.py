"""A kept-alive HTTP connection to an agent, for loads of thousands of connections in one event loop."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass

import httptools

from bench import beside


@dataclass(slots=True)
class Response:
    """The parts of a response that loads need. The methods are the callbacks of httptools."""

    index: int = 0
    body: bytes = b""
    is_complete: bool = False

    def on_header(self, name: bytes, value: bytes) -> None:
        if name == b"X-Consul-Index":
            self.index = int(value)

    def on_body(self, body: bytes) -> None:
        self.body += body

    def on_message_complete(self) -> None:
        self.is_complete = True


@dataclass(frozen=True, slots=True)
class Session:
    """A connection with one request in flight."""

    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter
    token: str

    async def request(self, method: str, path: str, body: object = None) -> Response:
        """Sends `body` as JSON. Raises OSError unless the status is 200."""
        data = "" if body is None else json.dumps(body)
        headers = f"Host: agent\r\nX-Consul-Token: {self.token}\r\nContent-Length: {len(data)}"
        self.writer.write(f"{method} {path} HTTP/1.1\r\n{headers}\r\n\r\n{data}".encode())
        response = Response()
        parser = httptools.HttpResponseParser(response)
        while not response.is_complete:
            if not (received := await self.reader.read(65536)):
                raise ConnectionError(f"{method} {path}: the agent closed the connection")
            parser.feed_data(received)
        if parser.get_status_code() != 200:
            raise OSError(f"{method} {path}: {parser.get_status_code()} {response.body[:200]!r}")
        return response


@asynccontextmanager
async def session(host: str, token: str) -> AsyncIterator[Session]:
    """Connects to the agent at `host`. Raises OSError."""
    reader, writer = await asyncio.open_connection(host, beside.PORT)
    with closing(writer):
        yield Session(reader, writer, token)
