"""The bystander: an ordinary client of the leader that records its slowest requests.

It has its own process, address and token. Each kind of request has its own thread and connection, so that a
write that waits does not hide a delay of reads.
"""

import multiprocessing
import os
import socket
import struct
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from http.client import HTTPConnection, HTTPException
from multiprocessing.connection import Connection as Pipe

from bench.hold.cluster import DNS_PORT, HTTP_PORT, prioritize

INTERVAL_S = 0.04
"""The time between two requests of one kind. The kinds are staggered within it."""
TIMEOUT_S = 30.0
_SOURCE = ("127.0.0.77", 0)
_SERVFAIL = 2
_DNS_NAME = b"\x09service-1\x07service\x06consul\x00"


@dataclass(frozen=True, slots=True, order=True)
class Delay:
    """The longest time that a request of one kind took, and the errors of that kind."""

    seconds: float
    kind: str
    errors: tuple[str, ...] = ()


class Bystander:
    """Controls the bystander's process."""

    def __init__(self, host: str, token: str, session: str) -> None:
        context = multiprocessing.get_context("spawn")  # gRPC's threads do not survive a fork
        self._pipe, child = context.Pipe()
        self._process = context.Process(target=_serve, args=(child, host, token, session))
        self._process.start()
        child.close()

    @contextmanager
    def watch(self) -> Iterator[list[Delay]]:
        """Sends requests during the block. Afterwards, the list holds a delay for each kind."""
        delays: list[Delay] = []
        self._pipe.send("start")
        self._pipe.recv()
        try:
            yield delays
        finally:
            self._pipe.send("stop")
            delays += self._pipe.recv()

    def close(self) -> None:
        """Stops the process."""
        self._process.kill()
        self._process.join()


def _serve(pipe: Pipe, host: str, token: str, session: str) -> None:
    prioritize(os.getpid())

    def http(method: str, path: str) -> Callable[[], None]:
        connection = HTTPConnection(host, HTTP_PORT, TIMEOUT_S, _SOURCE)
        return partial(_request, connection, method, path, token)

    requests = {
        "read": http("GET", "/v1/health/service/service-1?passing"),
        "write": http("PUT", "/v1/kv/bystander/key?flags={unique}"),
        "DNS": partial(_resolve, host),
        "uncached": http("GET", "/v1/health/service/service-2?filter=Node.Node!=n{unique}"),
        "renewal": http("PUT", f"/v1/session/renew/{session}"),
        "consistent": http("GET", "/v1/kv/bystander/key?consistent"),
    }
    with ThreadPoolExecutor(len(requests)) as pool:
        while pipe.recv():
            stop = threading.Event()
            running = []
            for kind, request in requests.items():
                running.append(pool.submit(_repeat, kind, request, stop))
                time.sleep(INTERVAL_S / len(requests))
            try:
                pipe.send("started")
                pipe.recv()
            finally:
                stop.set()
            pipe.send([delay.result() for delay in running])


def _repeat(kind: str, request: Callable[[], None], stop: threading.Event) -> Delay:
    longest_s = 0.0
    errors = []
    while not stop.is_set():
        began = time.monotonic()
        try:
            request()
        except (OSError, HTTPException) as error:
            errors.append(f"{kind}: {error}")
        took_s = time.monotonic() - began
        longest_s = max(longest_s, took_s)
        stop.wait(INTERVAL_S - took_s % INTERVAL_S)
    return Delay(longest_s, kind, tuple(errors))


def _request(connection: HTTPConnection, method: str, path: str, token: str) -> None:
    """Raises OSError or HTTPException unless the status is 200. `{unique}` stands for a new number."""
    try:
        connection.request(
            method, path.format(unique=time.time_ns()), None, {"X-Consul-Token": token}
        )
        response = connection.getresponse()
        body = response.read()
    except OSError, HTTPException:
        connection.close()  # the next request reconnects
        raise
    if response.status != 200:
        raise OSError(f"{response.status} {body[:100]!r}")


def _resolve(host: str) -> None:
    """Sends a DNS question for a small service. Raises OSError if there is no answer, or a failure."""
    question = struct.pack(">6H", 7, 0x100, 1, 0, 0, 0) + _DNS_NAME + struct.pack(">2H", 1, 1)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.settimeout(TIMEOUT_S)
        sock.bind(_SOURCE)
        sock.sendto(question, (host, DNS_PORT))
        if sock.recv(65536)[3] & 0x0F == _SERVFAIL:
            raise OSError("SERVFAIL")
