"""Sends requests with `http.client`, which is the fastest to import."""

import http.client
import socket
from collections.abc import Generator
from contextlib import suppress
from typing import Any
lazy import weakref

from proconsul.client.call import ApiResponse
from proconsul.client.transport.messages import CHUNK_BYTES, PreparedCall, tls_context
from proconsul.client.transport.pool import KeepAlivePool
lazy from proconsul.runtime import portable


class _Connection:
    def __init__(self, request: PreparedCall) -> None:
        peer = request.proxy or request.url
        self._http = http.client.HTTPConnection(peer.host, peer.port, request.timeout_s)
        self._socket: socket.socket | None = None

    def open(self, request: PreparedCall) -> None:
        """Opens the socket. `http.client` cannot verify another name than the one that it dials."""
        settings = request.settings
        connection = self._http
        request.check_listener()
        context = tls_context(settings) if settings.uses_tls else None
        if request.tunnel_headers is not None:
            connection.set_tunnel(request.url.host, request.url.port, request.tunnel_headers)
        if settings.scheme == "unix":
            connection.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
            connection.sock.settimeout(request.timeout_s)
            connection.sock.connect(portable.shorten_socket_path(settings.address))
        else:
            connection.connect()
        if context is not None:
            name = request.server_name
            connection.sock = context.wrap_socket(connection.sock, server_hostname=name)
        self._socket = connection.sock
        request.check_listener(self._socket)  # the agent may have stopped in between

    def send(self, request: PreparedCall) -> http.client.HTTPResponse:
        """Sends the request, and reads the head of the response."""
        self._http.sock.settimeout(request.read_timeout_s)
        # An agent may refuse a body before it is complete. The reason is in the response.
        with suppress(BrokenPipeError, ConnectionResetError):
            self._http.request(
                request.call.method,
                request.target,
                body=None if request.call.body is None else request.chunks(),
                headers=request.headers,
                encode_chunked="Transfer-Encoding" in request.headers,
            )
        return self._http.getresponse()

    def fileno(self) -> int:
        return self._http.sock.fileno() if self._http.sock else -1

    def interrupt(self) -> None:
        if self._socket is not None:
            # `SSLSocket.shutdown` would let the other thread continue without TLS.
            with suppress(OSError):
                socket.socket.shutdown(self._socket, socket.SHUT_RDWR)

    def close(self) -> None:
        self._http.close()


class SyncTransport:
    """The connections of a `Client`."""

    def __init__(self, *, keep_alive: bool) -> None:
        self.pool: KeepAlivePool[_Connection] = KeepAlivePool()
        if keep_alive:
            # Scripts need not close their client, and may still use it in an exit handler.
            weakref.finalize(self, self.pool.close).atexit = False

    def exchange(self, request: PreparedCall) -> Generator[Any]:
        """Yields an `ApiResponse` without a body, and then the chunks of the body. Raises `ApiError`."""
        idle = self.pool.take()
        connection = idle or _Connection(request)
        is_reusable = False
        try:
            with self._send(connection, request, is_open=idle is not None) as incoming:
                headers = {name.lower(): value for name, value in incoming.getheaders()}
                response = ApiResponse(request.call, incoming.status, headers)
                if response.status == 200:
                    yield response
                    while chunk := incoming.read1(CHUNK_BYTES):
                        yield chunk
                    if incoming.length:
                        raise ConnectionError("unexpected EOF")
                else:
                    response.body = incoming.read()
                    request.check_status(response)
                    yield response
                    yield response.body
            is_reusable = request.settings.keep_alive
        except (OSError, http.client.HTTPException) as error:
            self.pool.check_open()
            raise request.failure(error) from None
        finally:
            self.pool.finish(connection, is_reusable=is_reusable)

    def _send(
        self, connection: _Connection, request: PreparedCall, *, is_open: bool
    ) -> http.client.HTTPResponse:
        self.pool.begin(connection)
        if is_open:
            try:
                return connection.send(request)
            except ConnectionError:
                if not request.is_repeatable:
                    raise
            connection.close()
        connection.open(request)
        self.pool.check_open()
        return connection.send(request)
