"""A small HTTP proxy on loopback, for the quick tests. `tests/support/squid.py` has a real one."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress

from proconsul.domain.federation.gateway_banner import BANNER_NODE
from proconsul.util.address import Address

PASSED = b"HTTP/1.1 200 OK\r\n\r\n"
WANTS_PASSWORD = b'HTTP/1.1 407 Who\r\nProxy-Authenticate: Basic realm="x"\r\n\r\n'
FORBIDS = b"HTTP/1.1 403 No\r\n\r\n"
TLS_ALERT = b"\x15\x03\x03\x00\x02\x02\x28"


class ConnectProxy:
    """It sends `response`. A tunnel then leads to `target`, or gets `greeting`, as all banners do."""

    def __init__(self) -> None:
        self.port = 0
        self.response = PASSED
        self.target: Address | None = None
        self.greeting = b"gateway ready\n"
        self.requests: list[str] = []
        self.reachable_ports: set[int] | None = None
        """If it is set, a tunnel leads to the requested port on loopback, if that is one of these."""

    @property
    def url(self) -> str:
        return f"http://ada:s3cret@127.0.0.1:{self.port}"

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError, EOFError, asyncio.CancelledError):
            self.requests.append((await reader.readuntil(b"\r\n\r\n")).decode())
            if self.reachable_ports is not None:
                await self._pass(int(self.requests[-1].split()[1].split(":")[1]), reader, writer)
                return
            writer.write(self.response)
            if self.response != PASSED:
                return
            hello = await reader.read(4096)
            if self.target is None or BANNER_NODE.encode() in hello:
                writer.write(self.greeting)
                return
            back, onward = await asyncio.open_connection(*self.target)
            with closing(onward):
                onward.write(hello)
                await asyncio.gather(_copy(reader, onward), _copy(back, writer))

    async def _pass(
        self, port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        if port not in (self.reachable_ports or ()):
            writer.write(b"HTTP/1.1 503 Down\r\n\r\n")
            return
        back, onward = await asyncio.open_connection("127.0.0.1", port)
        writer.write(PASSED)
        with closing(onward):
            await asyncio.gather(_copy(reader, onward), _copy(back, writer))


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with suppress(OSError, RuntimeError):
        while data := await reader.read(1 << 16):
            writer.write(data)
        writer.write_eof()


@asynccontextmanager
async def connect_proxy() -> AsyncIterator[ConnectProxy]:
    proxy = ConnectProxy()
    with closing(await asyncio.start_server(proxy.serve, "127.0.0.1", 0)) as server:
        proxy.port = server.sockets[0].getsockname()[1]
        yield proxy
