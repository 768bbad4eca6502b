"""The called program: `application INSTANCE LEDGER SERVICE:PROTOCOL:PORT[:HOST]...`.

A request is `NUMBER DELAY_S KIND`, and its response is `NUMBER INSTANCE`. The ledger gets the line
`NUMBER INSTANCE SERVICE` as soon as a request arrives. After SIGUSR1 all requests and the health check fail,
until SIGUSR2.
"""

import asyncio
import signal
import sys
from asyncio import StreamReader, StreamWriter
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import BinaryIO

from tests.e2e.calls import wire

_UPGRADED = {
    "connection": "upgrade",
    "upgrade": "websocket",
    "sec-websocket-accept": "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=",
}


class Application:
    def __init__(self, instance: str, ledger: BinaryIO) -> None:
        self.healthy = True
        self._instance = instance
        self._ledger = ledger

    async def serve(
        self, service: str, protocol: str, reader: StreamReader, writer: StreamWriter
    ) -> None:
        """Serves one connection."""
        handler = {"tcp": self._tcp, "http": self._http1, "grpc": self._http2}[protocol]
        with closing(writer), suppress(*wire.BROKEN):
            await handler(service, reader, writer)

    async def _respond(
        self, service: str, reader: StreamReader, skip: int = 0
    ) -> tuple[int, bytes]:
        """Reads a request after `skip` bytes of framing. Returns the HTTP status and the response."""
        number, delay_s, kind = (await reader.readexactly(skip + wire.SIZE))[skip:].decode().split()
        self._ledger.write(f"{number} {self._instance} {service}\n".encode())
        if not self.healthy:
            return 503, wire.message("unhealthy", self._instance)
        if float(delay_s):
            await asyncio.sleep(float(delay_s))
        return 500 if kind == "failing" else 200, wire.message(number, self._instance)

    async def _tcp(self, service: str, reader: StreamReader, writer: StreamWriter) -> None:
        while True:
            _, response = await self._respond(service, reader)
            writer.write(response)

    async def _http1(self, service: str, reader: StreamReader, writer: StreamWriter) -> None:
        while True:
            path, headers = await wire.read_head(reader)
            if "upgrade" in headers:
                break
            if path == "/health":
                status = 200 if self.healthy else 503
                body = b""
            else:
                status, body = await self._respond(service, reader)
            writer.write(wire.head(f"HTTP/1.1 {status} -", {"content-length": len(body)}) + body)
        writer.write(wire.head("HTTP/1.1 101 Switching Protocols", _UPGRADED))
        while True:
            _, response = await self._respond(service, reader, len(wire.WEBSOCKET_FROM_CLIENT))
            writer.write(wire.WEBSOCKET_FROM_SERVER + response)

    async def _http2(self, service: str, reader: StreamReader, writer: StreamWriter) -> None:
        await reader.readexactly(len(wire.PREFACE))
        connection = wire.Http2(reader, writer)
        async with asyncio.TaskGroup() as tasks:
            await connection.receive(
                lambda stream: tasks.create_task(self._stream(service, connection, stream))
            )

    async def _stream(self, service: str, connection: wire.Http2, stream: wire.Stream) -> None:
        with suppress(*wire.BROKEN):
            if ":protocol" in stream.headers:  # a WebSocket (RFC 8441)
                connection.send_headers(stream, {":status": "200"})
                skip = len(wire.WEBSOCKET_FROM_CLIENT)
                while True:
                    _, response = await self._respond(service, stream.body, skip)
                    connection.send_data(stream, wire.WEBSOCKET_FROM_SERVER + response)
            if stream.headers["content-type"] != "application/grpc":
                status, response = await self._respond(service, stream.body)
                connection.send_headers(stream, {":status": str(status)})
                connection.send_data(stream, response, end=True)
                return
            respond = partial(self._respond, service, stream.body, len(wire.GRPC_PREFIX))
            status, response = await respond()
            connection.send_headers(stream, {":status": "200", "content-type": "application/grpc"})
            with suppress(EOFError):
                while True:
                    connection.send_data(stream, wire.GRPC_PREFIX + response)
                    status, response = await respond()
            connection.send_headers(
                stream, {"grpc-status": "0" if status == 200 else "13"}, end=True
            )


async def _listen(application: Application, listeners: list[str]) -> None:
    for number, healthy in ((signal.SIGUSR1, False), (signal.SIGUSR2, True)):
        asyncio.get_running_loop().add_signal_handler(
            number, setattr, application, "healthy", healthy
        )
    for listener in listeners:
        service, protocol, port, *hosts = listener.split(":")
        serve = partial(application.serve, service, protocol)
        await asyncio.start_server(serve, hosts or "0.0.0.0", port)
    await asyncio.Event().wait()


if __name__ == "__main__":
    with Path(sys.argv[2]).open("ab", buffering=0) as file:
        asyncio.run(_listen(Application(sys.argv[1], file), sys.argv[3:]))
