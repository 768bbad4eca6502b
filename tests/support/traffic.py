"""Many simultaneous requests to the agents of a world of namespaces, for measurements under load.

Unlike the rest of this package it is asynchronous, so that a slow response does not delay the next request.
"""

import asyncio
import io
import socket
from contextlib import suppress
from dataclasses import dataclass

from proconsul.dev import netns
from proconsul.dev.netns_network import NetnsNetwork
from proconsul.dev.spec import Host

RESPONSE_BYTES_MAX = 1 << 20


class NotSentError(OSError):
    """There was no connection, so the request was not sent."""


@dataclass(frozen=True, slots=True)
class AgentResponse:
    """An agent's response."""

    status: int
    headers: dict[str, str]
    """The headers. Their names are in lower case."""
    body: bytes


class Traffic:
    """Sends requests from each host to its own agent, each on its own connection."""

    def __init__(self, network: NetnsNetwork, token: str = "", *, keep_alive: bool = False) -> None:
        """With `keep_alive`, agents may store responses as usual."""
        self._close = "" if keep_alive else "Connection: close\r\n"
        self._network = network
        self._token = f"X-Consul-Token: {token}\r\n" if token else ""

    async def request(
        self, host: Host, method: str, path: str, body: bytes = b"", timeout_s: float = 10.0
    ) -> AgentResponse:
        """Sends one request.

        Raises `NotSentError`. Another `OSError`, such as `TimeoutError`, means that the agent may have
        handled the request.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_s
        with netns.entered(self._network.namespace(host)):
            sock = socket.socket(socket.AF_INET, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        with sock:
            try:
                async with asyncio.timeout_at(deadline):
                    await loop.sock_connect(sock, self._network.ports(host).http)
            except OSError as error:
                raise NotSentError(f"{host.name}: {error or 'timeout'}") from error
            head = f"{method} {path} HTTP/1.1\r\nHost: agent\r\n{self._close}"
            head += f"{self._token}Content-Length: {len(body)}\r\n\r\n"
            async with asyncio.timeout_at(deadline):
                await loop.sock_sendall(sock, head.encode() + body)
                data = b""
                while chunk := await loop.sock_recv(sock, 65536):
                    data += chunk
                    if len(data) > RESPONSE_BYTES_MAX:
                        raise OSError(f"{host.name}: the answer to {path} is too large")
                    if not self._close:
                        with suppress(OSError):
                            return _parse(host, data)
        return _parse(host, data)


def _parse(host: Host, data: bytes) -> AgentResponse:
    head, found, body = data.partition(b"\r\n\r\n")
    first, *lines = head.decode("latin-1").split("\r\n")
    fields = (line.partition(":") for line in lines)
    headers = {name.lower(): value.strip() for name, _, value in fields}
    if headers.get("transfer-encoding") == "chunked" and body.endswith(b"\r\n0\r\n\r\n"):
        return AgentResponse(int(first.split()[1]), headers, _join_chunks(body))
    length = headers.get("content-length", "")
    if not found or not length.isdecimal() or len(body) != int(length):
        raise OSError(f"{host.name}: the connection ended within an answer: {data[:80]!r}")
    return AgentResponse(int(first.split()[1]), headers, body)


def _join_chunks(body: bytes) -> bytes:
    reader = io.BytesIO(body)
    chunks = []
    while size := int(reader.readline(), 16):
        chunks.append(reader.read(size + 2)[:size])
    return b"".join(chunks)
