"""Sends encoded questions to name servers (RFC 1035, 4.2), and asks the system for host names.

Messages pass through unparsed, as the forwarding to recursors requires. `dns_resolver` looks up records.
"""

import asyncio
import socket
from typing import override

from proconsul.util.address import Address, is_resolvable
from proconsul.util.errors import ProconsulError


class DnsError(ProconsulError):
    """There was no usable answer."""


async def lookup_host(host: str, timeout_s: float = 5.0) -> list[str]:
    """Returns every address of `host` from the system's resolver and /etc/hosts. Raises `DnsError`."""
    if not is_resolvable(host):
        raise DnsError(f"lookup {host}: no such host")
    loop = asyncio.get_running_loop()
    try:
        async with asyncio.timeout(timeout_s):
            found = await loop.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except TimeoutError:
        raise DnsError(f"lookup {host}: i/o timeout") from None
    except socket.gaierror as error:
        reason = "no such host" if error.errno == socket.EAI_NONAME else error.args[-1]
        raise DnsError(f"lookup {host}: {reason}") from None
    return list(dict.fromkeys(str(item[4][0]) for item in found))


async def exchange(data: bytes, server: Address, tcp: bool, timeout_s: float) -> bytes:
    """Sends a message to a name server. Returns the first answer with its ID.

    Raises OSError, TimeoutError.
    """
    async with asyncio.timeout(timeout_s):
        return await (_over_tcp if tcp else _over_udp)(data, server)


def _is_answer(answer: bytes, question: bytes) -> bool:
    return answer[:2] == question[:2] and len(answer) >= 12


class _Datagrams(asyncio.DatagramProtocol):
    """Waits for the datagram with the answer. Others are ignored, since they may be forged."""

    def __init__(self, question: bytes) -> None:
        self._question = question
        self.answer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

    @override
    def datagram_received(self, data: bytes, _addr: object) -> None:
        if _is_answer(data, self._question) and not self.answer.done():
            self.answer.set_result(data)

    @override
    def error_received(self, exc: Exception) -> None:
        if not self.answer.done():
            self.answer.set_exception(exc)


async def _over_udp(data: bytes, server: Address) -> bytes:
    transport, protocol = await asyncio.get_running_loop().create_datagram_endpoint(
        lambda: _Datagrams(data), remote_addr=server
    )
    try:
        transport.sendto(data)
        return await protocol.answer
    finally:
        transport.close()


async def _over_tcp(data: bytes, server: Address) -> bytes:
    reader, writer = await asyncio.open_connection(*server)
    try:
        writer.write(len(data).to_bytes(2, "big") + data)
        answer = await reader.readexactly(int.from_bytes(await reader.readexactly(2), "big"))
    except asyncio.IncompleteReadError:
        raise ConnectionResetError("connection ended within the answer") from None
    finally:
        writer.close()
    if not _is_answer(answer, data):
        raise ConnectionResetError("answer to another question")
    return answer
