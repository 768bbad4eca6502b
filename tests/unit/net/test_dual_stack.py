"""Either wildcard address accepts IPv4 and IPv6, and peers keep their plain addresses."""

import asyncio
import errno
import socket
from contextlib import aclosing, closing
from typing import Any

import pytest

from proconsul.dev.ports import free_port
from proconsul.gossip.transport import SocketTransport
from proconsul.net.dns_server import DnsListener
from proconsul.net.http import HttpServer, Response
from proconsul.net.stream import Stream
from proconsul.net.tcp_server import TcpServer
from tests.support.event_loops import on_both_loops


def _has_ipv6() -> bool:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


LOOPBACKS = "127.0.0.1", "::1"
needs_ipv6 = pytest.mark.skipif(not _has_ipv6(), reason="this machine has no IPv6")
wildcards = pytest.mark.parametrize("wildcard", ["0.0.0.0", "::"])


async def _name_peer(stream: Stream) -> None:
    await stream.write(stream.peer.address[0].encode())


async def _exchange(host: str, port: int, request: bytes = b"") -> str:
    reader, writer = await asyncio.open_connection(host, port)
    with closing(writer):
        writer.write(request)
        return (await reader.read(4096)).decode()


@needs_ipv6
@wildcards
async def test_http_sees_plain_addresses_of_both_families(wildcard: str) -> None:
    async with aclosing(
        HttpServer(lambda request: Response(200, request.peer[0].encode()))
    ) as server:
        _, port = await server.listen_tcp(wildcard, 0)
        for host in LOOPBACKS:
            assert (await _exchange(host, port, b"GET / HTTP/1.0\r\n\r\n")).endswith(f"\n{host}")


@needs_ipv6
@wildcards
@on_both_loops
async def test_gossip_uses_both_families_over_tcp_and_udp(wildcard: str) -> None:
    senders = asyncio.Queue[tuple[str, int]]()
    async with aclosing(SocketTransport(wildcard, 0)) as transport:
        await transport.start(lambda _, sender: senders.put_nowait(sender), _name_peer)
        port = transport.address[1]
        for host in LOOPBACKS:
            assert await _exchange(host, port) == host
            transport.send_packet("self", (host, port), b"ping")
            assert await senders.get() == (host, port)


@needs_ipv6
@wildcards
async def test_dns_answers_both_families_over_tcp_and_udp(wildcard: str) -> None:
    async with aclosing(DnsListener(lambda _query, host, _tcp: host.encode())) as listener:
        port = await listener.listen(wildcard, free_port("0.0.0.0"))
        for host, family in zip(LOOPBACKS, (socket.AF_INET, socket.AF_INET6), strict=True):
            assert (await _exchange(host, port, b"\0\1?"))[2:] == host
            with socket.socket(family, socket.SOCK_DGRAM) as udp:
                udp.setblocking(False)
                udp.sendto(b"?", (host, port))
                assert await asyncio.get_running_loop().sock_recv(udp, 99) == host.encode()


@needs_ipv6
@pytest.mark.parametrize("hosts", ["0.0.0.0 ::", ":: 0.0.0.0", "0.0.0.0 ::1", "127.0.0.1 ::"])
async def test_a_configuration_may_name_both_families(hosts: str) -> None:
    port = free_port("0.0.0.0")
    configured = [(host, port) for host in hosts.split()]
    async with aclosing(DnsListener(lambda _query, host, _tcp: host.encode())) as listener:
        for address in configured:
            await listener.listen(*address, configured)
        for host in LOOPBACKS:
            assert (await _exchange(host, port, b"\0\1?"))[2:] == host


@needs_ipv6
async def test_a_port_is_not_shared_with_a_program_that_has_it_in_the_other_family() -> None:
    port = free_port("0.0.0.0")
    with socket.create_server(("::1", port), family=socket.AF_INET6):
        with pytest.raises(OSError, match="already in use"):
            await TcpServer(_name_peer).start("0.0.0.0", port)
        with pytest.raises(ConnectionRefusedError):
            await _exchange("127.0.0.1", port)


@wildcards
@on_both_loops
async def test_a_machine_without_ipv6_listens_with_ipv4(
    wildcard: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    create = socket.socket.__init__

    def without_ipv6(sock: socket.socket, family: int = -1, *args: Any, **options: Any) -> None:
        if family == socket.AF_INET6:
            raise OSError(errno.EAFNOSUPPORT, "Address family not supported by protocol")
        create(sock, family, *args, **options)

    monkeypatch.setattr(socket.socket, "__init__", without_ipv6)
    async with aclosing(TcpServer(_name_peer)) as server:
        await server.start(wildcard, 0)
        assert [host for host, _ in server.addresses] == ["0.0.0.0"]
        assert await _exchange("127.0.0.1", server.address[1]) == "127.0.0.1"
