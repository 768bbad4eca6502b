"""TLS handshakes and records, which cost a server CPU time before it knows who the client is."""

import socket
import ssl
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

from bench.hold.cluster import HTTPS_PORT
from bench.hold.scenario import Scenario
from bench.hold.senders import SECONDS_MAX, Target, connect, summarize
from bench.hold.state import NOBODY

_CLIENTS = 10
_SECONDS = 3.0
_CLIENT_HELLO = b"\x01"
_ALERT = b"\x15"


def _length_prefixed(data: bytes, length_bytes: int) -> bytes:
    return len(data).to_bytes(length_bytes, "big") + data


def _in_records(kind: bytes, body: bytes) -> bytes:
    """Returns a message of the handshake, in records of at most 16 KiB."""
    message = kind + _length_prefixed(body, 3)
    parts = (message[at : at + 16384] for at in range(0, len(message), 16384))
    return b"".join(b"\x16\x03\x03" + _length_prefixed(part, 2) for part in parts)


def _largest_group() -> bytes:
    """Returns a ClientHello of TLS 1.3 for ffdhe8192, which OpenSSL 3 accepts by default.

    If OpenSSL's configuration excludes that group, all responses are refusals and cost nothing.
    """
    ffdhe8192 = b"\x01\x04"
    ecdsa_sha256 = b"\x04\x03"
    aes_128_gcm = b"\x13\x01"
    extensions = {
        10: _length_prefixed(ffdhe8192, 2),  # supported_groups
        13: _length_prefixed(ecdsa_sha256, 2),  # signature_algorithms
        43: _length_prefixed(b"\x03\x04", 1),  # supported_versions
        51: _length_prefixed(
            ffdhe8192 + _length_prefixed((4**4000).to_bytes(1024, "big"), 2), 2
        ),  # key_share
    }
    listed = b"".join(
        kind.to_bytes(2, "big") + _length_prefixed(x, 2) for kind, x in extensions.items()
    )
    start = b"\x03\x03" + bytes(32) + b"\x00" + _length_prefixed(aes_128_gcm, 2) + b"\x01\x00"
    return _in_records(_CLIENT_HELLO, start + _length_prefixed(listed, 2))


def _expensive_handshakes(target: Target) -> str:
    """Each client sends a ClientHello, and reconnects after the first response."""
    hello = _largest_group()
    deadline = time.monotonic() + _SECONDS

    def client(_: int) -> Counter[str]:
        responses = Counter[str]()
        while time.monotonic() < deadline:
            with suppress(OSError), connect(target.leader, HTTPS_PORT) as sock:
                sock.settimeout(_SECONDS)
                sock.sendall(hello)
                responses["refused" if sock.recv(1) in (b"", _ALERT) else "accepted"] += 1
        return responses

    with ThreadPoolExecutor(_CLIENTS) as pool:
        return summarize(sum(pool.map(client, range(_CLIENTS)), Counter()))


def _handshake(sock: socket.socket) -> tuple[ssl.SSLObject, ssl.MemoryBIO]:
    """Makes a handshake. Returns the client, and the buffer into which it writes. Raises OSError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    incoming = ssl.MemoryBIO()
    outgoing = ssl.MemoryBIO()
    client = context.wrap_bio(incoming, outgoing)
    while True:
        with suppress(ssl.SSLWantReadError):
            client.do_handshake()
            return client, outgoing
        sock.sendall(outgoing.read())
        if not incoming.write(sock.recv(1 << 16)):
            raise ConnectionError("the server closed the connection during the handshake")


def _tiny_records(target: Target) -> str:
    """Each client sends an unfinished request, with one byte in each record."""
    with ExitStack() as stack:
        encrypted = {}
        for _ in range(_CLIENTS):
            sock = stack.enter_context(connect(target.leader, HTTPS_PORT))
            sock.settimeout(SECONDS_MAX)
            client, outgoing = _handshake(sock)
            client.write(b"PUT /v1/kv/x HTTP/1.1\r\nHost: agent\r\nX: ")
            sock.sendall(outgoing.read())
            for _ in range(10_000):
                client.write(b"a")
            encrypted[sock] = outgoing.read()
        for sock, records in encrypted.items():
            with suppress(OSError):  # the server may disconnect such a client
                sock.sendall(records)
        target.cluster.wait_until_idle()
    return "no response is expected"


TLS_CONNECTIONS = (
    Scenario("TLS: the largest group for HTTPS, 10 in parallel", NOBODY, _expensive_handshakes, short=True),
    Scenario("TLS: records of one byte for HTTPS, 10 connections", NOBODY, _tiny_records, short=True),
)  # fmt: skip
