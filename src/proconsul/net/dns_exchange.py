"""Sends encoded questions to name servers (RFC 1035, 4.2), and asks the system for host names.

It does not parse messages. `dns_resolver` does, with a library that most agents never need to load.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Callable

from typing_extensions import override

from proconsul.util.address import Address, is_resolvable
from proconsul.util.errors import ProconsulError


class DnsError(ProconsulError):
    """There was no usable answer. `is_missing`: the name or its records do not exist."""

    def __init__(self, message: str, *, is_missing: bool = False) -> None:
        super().__init__(message)
        self.is_missing = is_missing


async def lookup_host(host: str, timeout_s: float = 5.0) -> list[str]:
    """Returns every address of `host` from the system's resolver and /etc/hosts. Raises `DnsError`."""
    if not is_resolvable(host):
        raise DnsError(f"lookup {host}: no such host", is_missing=True)
    loop = asyncio.get_running_loop()
    try:
        async with asyncio.timeout(timeout_s):
            found = await loop.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except TimeoutError:
        raise DnsError(f"lookup {host}: i/o timeout") from None
    except socket.gaierror as error:
        missing = error.errno == socket.EAI_NONAME
        text = "no such host" if missing else str(error.args[-1])
        raise DnsError(f"lookup {host}: {text}", is_missing=missing) from None
    return list(dict.fromkeys(str(item[4][0]) for item in found))


async def exchange(data: bytes, server: Address, tcp: bool, timeout_s: float) -> bytes:
    """Sends a message to a name server. Returns the first answer with its ID.

    Raises OSError, TimeoutError.
    """

    def is_answer(answer: bytes) -> bool:
        return answer[:2] == data[:2] and len(answer) >= 12

    async with asyncio.timeout(timeout_s):
        return await (over_tcp if tcp else over_udp)(data, server, is_answer)


class _Datagrams(asyncio.DatagramProtocol):
    """Waits for the datagram with the answer. Others are ignored, since they may be forged."""

    def __init__(self, is_answer: Callable[[bytes], bool]) -> None:
        self._is_answer = is_answer
        self.answer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

    @override
    def datagram_received(self, data: bytes, _addr: object) -> None:
        with contextlib.suppress(DnsError):
            if self._is_answer(data) and not self.answer.done():
                self.answer.set_result(data)

    @override
    def error_received(self, exc: Exception) -> None:
        if not self.answer.done():
            self.answer.set_exception(exc)


async def over_udp(data: bytes, server: Address, is_answer: Callable[[bytes], bool]) -> bytes:
    """Returns the first datagram that `is_answer` accepts. Has no time limit. Raises OSError."""
    transport, protocol = await asyncio.get_running_loop().create_datagram_endpoint(
        lambda: _Datagrams(is_answer), remote_addr=server
    )
    try:
        transport.sendto(data)
        return await protocol.answer
    finally:
        transport.close()


async def over_tcp(data: bytes, server: Address, is_answer: Callable[[bytes], bool]) -> bytes:
    """Returns the answer. Has no time limit. Raises OSError, also if `is_answer` refuses it."""
    reader, writer = await asyncio.open_connection(*server)
    try:
        writer.write(len(data).to_bytes(2, "big") + data)
        answer = await reader.readexactly(int.from_bytes(await reader.readexactly(2), "big"))
    except asyncio.IncompleteReadError:
        raise ConnectionResetError("connection ended within the answer") from None
    finally:
        writer.close()
    if not is_answer(answer):
        raise ConnectionResetError("answer to another question")
    return answer
