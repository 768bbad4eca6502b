"""A mesh gateway without Envoy: it forwards TLS connections by their server name."""

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager

from proconsul.util.address import Address


class SniGateway:
    """Does the same as a gateway's Envoy: it reads the ClientHello, and then copies bytes both ways."""

    def __init__(self, routes: Mapping[str, Address] | None = None) -> None:
        self.routes = dict(routes or {})
        self.asked: list[str] = []
        self.swallow = False
        """True if it accepts connections and never answers."""
        self._writers: set[asyncio.StreamWriter] = set()

    @asynccontextmanager
    async def listening(self) -> AsyncIterator[Address]:
        server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        try:
            yield ("127.0.0.1", server.sockets[0].getsockname()[1])
        finally:
            server.close()
            for writer in self._writers:
                writer.transport.abort()
            await server.wait_closed()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._writers.add(writer)
        try:
            hello = await reader.read(65536)
            name = sni_of(hello)
            self.asked.append(name)
            if self.swallow:
                await reader.read()
            elif (target := self.routes.get(name)) is not None:
                await self._pass_on(hello, reader, writer, target)
        except OSError:
            return
        finally:
            writer.close()
            self._writers.discard(writer)

    async def _pass_on(
        self,
        hello: bytes,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        target: Address,
    ) -> None:
        """Copies both ways until the target closes its side. Raises OSError if it cannot connect."""
        up_reader, up_writer = await asyncio.open_connection(*target)
        self._writers.add(up_writer)
        up_writer.write(hello)
        forth = asyncio.create_task(_copy(reader, up_writer))
        try:
            await _copy(up_reader, writer)
        finally:
            forth.cancel()
            up_writer.close()
            self._writers.discard(up_writer)


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Copies until the reader ends, which is forwarded, or until the writer is lost.

    A lost connection can be neither written to nor half-closed. asyncio then raises OSError, and
    uvloop RuntimeError.
    """
    with contextlib.suppress(OSError, RuntimeError):
        while data := await reader.read(65536):
            writer.write(data)
            await writer.drain()
        writer.write_eof()


def sni_of(hello: bytes) -> str:
    """Returns the server name in a ClientHello."""
    found: list[str] = []

    def remember(_socket: object, name: str | None, _context: object) -> int:
        found.append(name or "")
        return ssl.ALERT_DESCRIPTION_UNRECOGNIZED_NAME

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.sni_callback = remember
    incoming = ssl.MemoryBIO()
    incoming.write(hello)
    try:
        context.wrap_bio(incoming, ssl.MemoryBIO(), server_side=True).do_handshake()
    except ssl.SSLError:
        pass
    return found[0] if found else ""
