"""Beginnings of TLS connections: the server signs for each, before it knows who asks."""

from __future__ import annotations

import selectors
import socket
import ssl
import time
from contextlib import suppress

from bench.hold.cluster import GRPC_PORT, HTTPS_PORT, RPC_PORT, SERVER_NAME
from bench.hold.scenario import Scenario
from bench.hold.senders import Send, Target, connect
from bench.hold.state import NOBODY
from bench.hold.xds_requests import open_grpc_port

_SECONDS = 3.0
_TLS = b"\x03"
"""The first byte of a connection to the RPC port that goes on with TLS."""


def client_hello() -> bytes:
    """What a client says first."""
    context = ssl.create_default_context()
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = context.wrap_bio(incoming, outgoing, server_hostname=SERVER_NAME)
    with suppress(ssl.SSLWantReadError):
        client.do_handshake()
    return outgoing.read()


def _begun(port: int, at_once: int, first: bytes = b"") -> Send:
    """`at_once` clients that begin handshakes, take the server's part, and begin anew."""

    def send(target: Target) -> str:
        if port == GRPC_PORT:
            open_grpc_port(target)
        hello, answered = first + client_hello(), 0
        deadline = time.monotonic() + _SECONDS
        with selectors.DefaultSelector() as selector:

            def begin() -> None:
                with suppress(OSError):
                    sock = connect(target.leader, port)
                    selector.register(sock, selectors.EVENT_READ)
                    sock.send(hello)

            for _ in range(at_once):
                begin()
            while selector.get_map() and (left := deadline - time.monotonic()) > 0:
                for key, _ in selector.select(left):
                    sock = key.fileobj
                    assert isinstance(sock, socket.socket)
                    with suppress(OSError):
                        answered += bool(sock.recv(1 << 16))
                    selector.unregister(sock)
                    sock.close()
                    begin()
            for key in list(selector.get_map().values()):
                assert isinstance(key.fileobj, socket.socket)
                key.fileobj.close()
        return f"{answered} answers"

    return send


TLS_HANDSHAKES = (
    Scenario("TLS: handshakes with HTTPS, 100 at once", NOBODY, _begun(HTTPS_PORT, 100)),
    Scenario("TLS: handshakes with the RPC port, 100 at once", NOBODY, _begun(RPC_PORT, 100, _TLS)),
    Scenario("TLS: handshakes with gRPC, 100 at once", NOBODY, _begun(GRPC_PORT, 100)),
)
