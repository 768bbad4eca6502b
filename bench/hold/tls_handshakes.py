"""Begins TLS handshakes, which cost a server CPU time before it knows who the client is."""

from __future__ import annotations

import selectors
import socket
import ssl
import time
from collections.abc import Callable
from contextlib import suppress

from bench.hold.cluster import GRPC_PORT, HTTPS_PORT, RPC_PORT, SERVER_NAME
from bench.hold.scenario import Scenario
from bench.hold.senders import Send, Target, connect
from bench.hold.state import NOBODY
from bench.hold.xds_requests import open_grpc_port

_SECONDS = 3.0
_TLS = b"\x03"
"""The first byte of a connection to the RPC port that goes on with TLS."""
_CLIENT_HELLO, _CERTIFICATE, _ALERT = b"\x01", b"\x0b", b"\x15"


def client_hello(version: ssl.TLSVersion = ssl.TLSVersion.TLSv1_3) -> bytes:
    """What a client says first."""
    context = ssl.create_default_context()
    context.maximum_version = version
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = context.wrap_bio(incoming, outgoing, server_hostname=SERVER_NAME)
    with suppress(ssl.SSLWantReadError):
        client.do_handshake()
    return outgoing.read()


def _length_prefixed(data: bytes, length_bytes: int) -> bytes:
    return len(data).to_bytes(length_bytes, "big") + data


def _in_records(kind: bytes, body: bytes) -> bytes:
    """Returns a message of the handshake, in records of at most 16 KiB."""
    message = kind + _length_prefixed(body, 3)
    parts = (message[at : at + 16384] for at in range(0, len(message), 16384))
    return b"".join(b"\x16\x03\x03" + _length_prefixed(part, 2) for part in parts)


def _largest_group(_: Target) -> bytes:
    """Returns a ClientHello of TLS 1.3 for ffdhe8192, which OpenSSL 3 accepts by default.

    If OpenSSL's configuration excludes that group, all responses are refusals and cost nothing.
    """
    ffdhe8192, ecdsa_sha256, aes_128_gcm = b"\x01\x04", b"\x04\x03", b"\x13\x01"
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


def _many_certificates(target: Target) -> bytes:
    """Returns a ClientHello of TLS 1.2, followed by as many certificates as OpenSSL reads."""
    certificate = _length_prefixed(ssl.PEM_cert_to_DER_cert(target.cluster.ca_file.read_text()), 3)
    certificates = _in_records(
        _CERTIFICATE, _length_prefixed(certificate * (100_000 // len(certificate)), 3)
    )
    return client_hello(ssl.TLSVersion.TLSv1_2) + certificates


def _begun(
    port: int,
    at_once: int,
    first: bytes = b"",
    opening: Callable[[Target], bytes] = lambda _: client_hello(),
    *,
    until_closed: bool = False,
) -> Send:
    """Returns a sender whose `at_once` clients each send `opening`, and reconnect after the first response.

    With `until_closed`, they reconnect only after the server has closed the connection.
    """

    def send(target: Target) -> str:
        if port == GRPC_PORT:
            open_grpc_port(target)
        hello, answered, refused = first + opening(target), 0, 0
        deadline = time.monotonic() + _SECONDS
        with selectors.DefaultSelector() as selector:

            def begin() -> None:
                with suppress(OSError):
                    sock = connect(target.leader, port)
                    selector.register(sock, selectors.EVENT_READ)
                    sock.sendall(hello)

            for _ in range(at_once):
                begin()
            while selector.get_map() and (left := deadline - time.monotonic()) > 0:
                for key, _ in selector.select(left):
                    sock = key.fileobj
                    assert isinstance(sock, socket.socket)
                    with suppress(OSError):
                        if response := sock.recv(1 << 16):
                            answered += 1
                            refused += response.startswith(_ALERT)
                            if until_closed:
                                continue
                    selector.unregister(sock)
                    sock.close()
                    begin()
            for key in list(selector.get_map().values()):
                assert isinstance(key.fileobj, socket.socket)
                key.fileobj.close()
        return f"{answered} responses, {refused} of them refusals"

    return send


TLS_HANDSHAKES = (
    Scenario("TLS: handshakes with HTTPS, 100 in parallel", NOBODY, _begun(HTTPS_PORT, 100)),
    Scenario("TLS: handshakes with the RPC port, 100 in parallel", NOBODY, _begun(RPC_PORT, 100, _TLS)),
    Scenario("TLS: handshakes with gRPC, 100 in parallel", NOBODY, _begun(GRPC_PORT, 100)),
    Scenario("TLS: the largest group for HTTPS, 10 in parallel", NOBODY,
             _begun(HTTPS_PORT, 10, opening=_largest_group), short=True),
    Scenario("TLS: the largest group for the RPC port, 10 in parallel", NOBODY,
             _begun(RPC_PORT, 10, opening=_largest_group)),
    Scenario("TLS: 100 KB of certificates for the RPC port, 10 in parallel", NOBODY,
             _begun(RPC_PORT, 10, opening=_many_certificates, until_closed=True)),
)  # fmt: skip
