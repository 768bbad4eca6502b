"""An honest client in a process of its own: it asks the leader every 5 ms and notes how long it waits."""

from __future__ import annotations

import itertools
import multiprocessing
import os
import socket
import struct
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from multiprocessing.connection import Connection as Pipe

from bench.hold.cluster import DNS_PORT, HTTP_PORT, prefer

BEAT_S = 0.005
PATIENCE_S = 30.0
"""A request that takes longer counts as this long."""
CALM_S = 0.3
"""The witness goes on for so long after a hostile request has ended."""
_SERVFAIL = 2
_DNS_NAME = b"\x09service-1\x07service\x06consul\x00"


@dataclass(frozen=True, slots=True)
class Waited:
    """The longest wait for an answer, which question it was, and how many got an error or no answer."""

    seconds: float = 0.0
    question: str = ""
    failures: int = 0


class Witness:
    """The honest client. `longest` ends it."""

    def __init__(self, pipe: Pipe) -> None:
        self._pipe = pipe

    def longest(self) -> Waited:
        """The longest wait since the start."""
        time.sleep(CALM_S)
        self._pipe.send(None)
        waited = self._pipe.recv()
        assert isinstance(waited, Waited)
        return waited


@contextmanager
def witness(host: str, token: str) -> Iterator[Witness]:
    """A client of that host. It has its first answers already."""
    ours, its = multiprocessing.Pipe()
    process = multiprocessing.get_context("fork").Process(target=_watch, args=(host, token, its))
    process.start()
    try:
        ours.recv()
        yield Witness(ours)
    finally:
        process.kill()
        process.join()


def _watch(host: str, token: str, pipe: Pipe) -> None:
    prefer(os.getpid())
    http = _HttpClient(host, token)
    questions: list[tuple[str, Callable[[], None]]] = [
        ("KV", lambda: http.get("/v1/kv/honest/key")),
        ("health", lambda: http.get("/v1/health/service/service-1?passing")),
        ("KV", lambda: http.get("/v1/kv/honest/key")),
        ("DNS", lambda: _resolve(host)),
    ]
    for _, ask in questions:
        with suppress(OSError):  # if it fails again, that is measured
            ask()
    pipe.send(None)
    longest, failures = Waited(), 0
    for name, ask in itertools.cycle(questions):
        began = time.monotonic()
        try:
            ask()
        except OSError:
            failures += 1
        took = time.monotonic() - began
        if took > longest.seconds:
            longest = Waited(took, name)
        if pipe.poll():
            pipe.send(replace(longest, failures=failures))
            return
        time.sleep(max(0.0, BEAT_S - took))


class _HttpClient:
    """One keep-alive connection, made anew after an error."""

    def __init__(self, host: str, token: str) -> None:
        self._host = host
        self._head = f"Host: agent\r\nX-Consul-Token: {token}\r\n\r\n"
        self._socket: socket.socket | None = None

    def get(self, path: str) -> None:
        """Returns with the whole answer. Raises OSError, also if its status is not 200."""
        if self._socket is None:
            self._socket = socket.create_connection((self._host, HTTP_PORT), PATIENCE_S)
        try:
            self._socket.sendall(f"GET {path} HTTP/1.1\r\n{self._head}".encode())
            self._read_answer(self._socket)
        except OSError:
            self._socket.close()
            self._socket = None
            raise

    @staticmethod
    def _read_answer(sock: socket.socket) -> None:
        data = b""
        while True:
            head, found, body = data.partition(b"\r\n\r\n")
            if found:
                if head.split(maxsplit=2)[1] != b"200":
                    raise OSError(head[:40])
                lowered = head.lower()
                if b"content-length:" in lowered:
                    length = int(lowered.partition(b"content-length:")[2].split()[0])
                    if len(body) >= length:
                        return
                elif body.endswith(b"0\r\n\r\n"):  # chunked
                    return
            received = sock.recv(1 << 16)
            if not received:
                raise ConnectionError("the server closed the connection")
            data += received


def _resolve(host: str) -> None:
    """One DNS question for a small service. Raises OSError if there is no answer, or a failure."""
    question = struct.pack(">6H", 7, 0x100, 1, 0, 0, 0) + _DNS_NAME + struct.pack(">2H", 1, 1)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.settimeout(PATIENCE_S)
        sock.sendto(question, (host, DNS_PORT))
        if sock.recv(65536)[3] & 0x0F == _SERVFAIL:
            raise OSError("SERVFAIL")
