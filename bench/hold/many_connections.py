"""Floods on many connections in parallel, in chunks that are each cheap: TLS records, frames and requests."""

from __future__ import annotations

import socket
import ssl
import struct
import time
from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress

from bench.hold.cluster import DNS_PORT, HTTPS_PORT, RPC_PORT
from bench.hold.rpc_calls import frame
from bench.hold.scenario import Scenario
from bench.hold.senders import Send, Target, connect
from bench.hold.state import NOBODY
from bench.hold.tls_handshakes import client_hello

from proconsul.wire import raft

_SECONDS = 2.0
_PER_ADDRESS = 90
"""A server accepts 100 connections from one address."""
_RPC, _RAFT, _TLS, _MULTIPLEX, _SNAPSHOT = b"\x00", b"\x01", b"\x03", b"\x04", b"\x05"
_WINDOW, _PING, _SYN, _RST = 1, 2, 1, 8
_ENDLESS_SNAPSHOT = raft.encode_request(raft.InstallSnapshotRequest(0, b"x", 1, 1, b"", 1, 1 << 50))
_VOTE = raft.encode_request(raft.RequestVoteRequest(0, b"x" * 400, 0, 0))
"""Both requests have the term 0, so that servers refuse them."""
_PUT = b"PUT /v1/kv/x HTTP/1.1\r\nHost: agent\r\nX: "
_HUGE_BODY = b"a\r\nContent-Length: 99999999\r\n\r\n"


def _plain(port: int, count: int, first: bytes, payload: Callable[[], bytes]) -> Send:
    """Opens `count` connections that each send `first`. Then all send the payload in parallel."""

    def send(target: Target) -> str:
        with ExitStack() as stack:
            sockets = [stack.enter_context(_opened(target, port, n, first)) for n in range(count)]
            return _poured(dict.fromkeys(sockets, payload()))

    return send


def _records(port: int, count: int, first: bytes, payload: bytes, record_bytes: int) -> Send:
    """Does the same as `_plain` with TLS, and cuts the payload into records of that size."""

    def send(target: Target) -> str:
        with ExitStack() as stack:
            encrypted = {}
            for number in range(count):
                begin = _TLS if port == RPC_PORT else b""
                sock = stack.enter_context(_opened(target, port, number, begin))
                client, outgoing = _secured(sock)
                client.write(first)
                sock.sendall(outgoing.read())
                for at in range(0, len(payload), record_bytes):
                    client.write(payload[at : at + record_bytes])
                encrypted[sock] = outgoing.read()
            return _poured(encrypted)

    return send


def _opened(target: Target, port: int, number: int, first: bytes) -> socket.socket:
    """Returns a connection that ends with a reset."""
    sock = connect(target.leader, port, f"127.66.{number // _PER_ADDRESS}.1")
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    sock.settimeout(10)
    sock.sendall(first)
    time.sleep(0.001)
    return sock


def _secured(sock: socket.socket) -> tuple[ssl.SSLObject, ssl.MemoryBIO]:
    """Makes a handshake. Returns the client, and the buffer into which it writes. Raises OSError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = context.wrap_bio(incoming, outgoing)
    while True:
        with suppress(ssl.SSLWantReadError):
            client.do_handshake()
            return client, outgoing
        sock.sendall(outgoing.read())
        if not incoming.write(sock.recv(1 << 16)):
            raise ConnectionError("the server closed the connection during the handshake")


def _poured(payloads: Mapping[socket.socket, bytes]) -> str:
    """Sends as much of the payloads as the server takes in `_SECONDS`, and never reads."""
    unsent, sent = {sock: memoryview(data) for sock, data in payloads.items()}, 0
    for sock in unsent:
        sock.setblocking(False)
    deadline = time.monotonic() + _SECONDS
    while time.monotonic() < deadline:
        for sock, data in unsent.items():
            with suppress(OSError):
                count = sock.send(data[: 1 << 20]) if data else 0
                unsent[sock], sent = data[count:], sent + count
        time.sleep(0.02)
    return f"{sent / 1e6:.1f} MB sent"


def _hello_in_tiny_records() -> bytes:
    """Returns the start of a ClientHello of 130 KB with one byte in each record, without its first byte."""
    hello = b"\x01\x01\xff\x00" + bytes(10_000)
    return b"".join(b"\x16\x03\x01\x00\x01" + bytes((byte,)) for byte in hello)[1:]


def _streams_that_reset() -> bytes:
    return b"".join(
        frame(_WINDOW, flag, stream, 0) for stream in range(1, 400, 2) for flag in (_SYN, _RST)
    )


MANY_CONNECTIONS = (
    Scenario("many: TLS records of one byte for Raft, 40 connections", NOBODY,
             _records(RPC_PORT, 40, _RAFT + _ENDLESS_SNAPSHOT, bytes(5000), 1)),
    Scenario("many: TLS records of one byte for yamux, 40 connections", NOBODY,
             _records(RPC_PORT, 40, _MULTIPLEX, frame(_WINDOW, 0, 99, 1) * 400, 1)),
    Scenario("many: TLS records of one byte for HTTPS, 10 connections", NOBODY,
             _records(HTTPS_PORT, 10, _PUT, b"a" * 10_000, 1), short=True),
    Scenario("many: a vote in each TLS record, 90 connections", NOBODY,
             _records(RPC_PORT, 90, _RAFT, _VOTE * 500, len(_VOTE))),
    Scenario("many: refused bodies by HTTPS, 150 connections", NOBODY,
             _records(HTTPS_PORT, 150, _PUT, _HUGE_BODY + bytes(1 << 20), 16384)),
    Scenario("many: a ClientHello in records of one byte, 90 connections", NOBODY,
             _plain(HTTPS_PORT, 90, b"\x16", _hello_in_tiny_records)),
    Scenario("many: a ClientHello after its first byte, 180 connections", NOBODY,
             _plain(HTTPS_PORT, 180, b"\x16", lambda: client_hello()[1:])),
    Scenario("many: refused snapshots for Raft, 500 connections", NOBODY,
             _plain(RPC_PORT, 500, _RAFT + _ENDLESS_SNAPSHOT, lambda: bytes(2 << 20))),
    Scenario("many: votes whose responses are not read, 500 connections", NOBODY,
             _plain(RPC_PORT, 500, _RAFT, lambda: _VOTE * 1000)),
    Scenario("many: pings of yamux, 90 connections", NOBODY,
             _plain(RPC_PORT, 90, _MULTIPLEX, lambda: frame(_PING, _SYN, 0, 1) * 10_000)),
    Scenario("many: streams that are reset immediately, 500 connections", NOBODY,
             _plain(RPC_PORT, 500, _MULTIPLEX, _streams_that_reset)),
    Scenario("many: the first byte of 900 connections in parallel", NOBODY,
             _plain(RPC_PORT, 900, b"", lambda: _RPC)),
    Scenario("many: endless headers of snapshot requests, 90 connections", NOBODY,
             _plain(RPC_PORT, 90, _SNAPSHOT, lambda: b"\xdd\x00\xff\xff\xff" + b"\x80" * (1 << 20))),
    Scenario("many: DNS messages of 64 KB, 900 connections", NOBODY,
             _plain(DNS_PORT, 900, b"", lambda: (b"\xff\xff" + bytes(0xFFFF)) * 16)),
)  # fmt: skip
