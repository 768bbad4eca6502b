"""Ways to send hostile requests. Each is bounded in number and time, and goes to loopback only."""

import collections
import math
import re
import selectors
import socket
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass

from bench.hold.cluster import HTTP_PORT, Cluster
from bench.hold.state import READER, Tokens

SECONDS_MAX = 20.0
"""A scenario waits this long for its responses, unless it names another time."""
SENDER = "127.0.0.66"
"""Hostile requests come from here, and the bystander's from another address."""


@dataclass(frozen=True, slots=True)
class Marker:
    """How the responses of a protocol are recognised in a stream."""

    pattern: re.Pattern[bytes]
    """Its group says what the response was."""
    size: int
    """The length of what the pattern matches."""
    meaning: Callable[[bytes], str]


HTTP_RESPONSE = Marker(re.compile(rb"HTTP/1\.[01] (\d{3})"), 12, bytes.decode)
RPC_RESPONSE = Marker(
    re.compile(rb"\xa5Error(.)", re.DOTALL),
    7,
    lambda text: "response" if text == b"\xa0" else "error",
)
DNS_RESPONSE = Marker(re.compile(rb"\0\x07([\x80-\x87])"), 3, lambda _: "response")


@dataclass(frozen=True, slots=True)
class Target:
    """A cluster with its state, as a scenario sees it."""

    cluster: Cluster
    leader: str
    tokens: Tokens

    def token(self, who: str) -> str:
        """The secret of a caller, "" for one without a token."""
        return self.tokens.get(who, "")

    def change(self) -> None:
        """An ordinary change of a key, and of an instance of `web` with its check."""
        version = str(time.monotonic())
        service = {"ID": "web-0", "Service": "web", "Port": 8000, "Meta": {"version": version}}
        check = {"CheckID": "check-0", "ServiceID": "web-0", "Status": "passing", "Output": version}
        body = {"Node": "node-0", "Address": "10.0.0.0", "Service": service, "Check": check}
        self.cluster.request("PUT", "/v1/catalog/register", body, host=self.leader)
        self.cluster.request(
            "PUT", "/v1/kv/config/0/application/0", version.encode(), host=self.leader
        )

    def index(self, path: str) -> int:
        """The index with which a blocking read of `path` waits for the next change."""
        with connect(self.leader, HTTP_PORT) as sock:
            sock.settimeout(SECONDS_MAX)
            sock.sendall(http("GET", path, close=True, token=self.token(READER)))
            response = b"".join(iter(lambda: sock.recv(1 << 20), b""))
        return int(response.lower().partition(b"x-consul-index:")[2].split()[0])


type Send = Callable[[Target], str]
"""Sends a scenario's requests to the target and describes the responses."""


def http(
    method: str, path: str, body: bytes = b"", *, token: str = "", close: bool = False
) -> bytes:
    """The bytes of a request."""
    head = [f"{method} {path} HTTP/1.1", "Host: agent", f"Content-Length: {len(body)}"]
    head += [f"X-Consul-Token: {token}"] if token else []
    head += ["Connection: close"] if close else []
    return "\r\n".join((*head, "", "")).encode() + body


def exchange(
    payloads: Mapping[str, Sequence[bytes]],
    port: int = HTTP_PORT,
    marker: Marker = HTTP_RESPONSE,
    expected: int = 0,
    *,
    meanwhile: Callable[[], None] | None = None,
    seconds: float = SECONDS_MAX,
) -> str:
    """Sends every payload on a connection of its own, concurrently, and reads the responses.

    `payloads` is by host. A connection ends when the server closes it, or after `expected` responses.
    `meanwhile` is called as soon as everything has been sent. Returns how many responses of which
    kind there were within `seconds`.
    """
    responses: collections.Counter[str] = collections.Counter()
    with ExitStack() as stack, selectors.DefaultSelector() as selector:
        for host, payload in _each(payloads):
            try:
                sock = stack.enter_context(connect(host, port))
            except OSError as error:
                responses[type(error).__name__] += 1
                continue
            events = selectors.EVENT_READ | selectors.EVENT_WRITE
            selector.register(sock, events, _Exchange(sock, payload, marker, expected))
        deadline = time.monotonic() + seconds
        while selector.get_map() and (left := deadline - time.monotonic()) > 0:
            for key, events in selector.select(left):
                one: _Exchange = key.data
                if events & selectors.EVENT_WRITE and one.write():
                    selector.modify(one.sock, selectors.EVENT_READ, one)
                if events & selectors.EVENT_READ and one.read(responses):
                    selector.unregister(one.sock)
            if meanwhile and all(not key.data.unsent for key in selector.get_map().values()):
                meanwhile()
                meanwhile = None
        responses["unfinished"] = len(selector.get_map())
    return summarize(responses)


def flood(
    target: Target, payloads: Sequence[bytes], port: int = HTTP_PORT, seconds: float = 3.0
) -> str:
    """Sends the payloads to the leader and never reads. Disconnects early if the agents become idle."""
    return hold(target.leader, payloads, port, seconds, target.cluster.is_idle)


def hold(
    host: str, payloads: Sequence[bytes], port: int = HTTP_PORT, seconds: float = 3.0,
    is_done: Callable[[], bool] = lambda: False,
) -> str:  # fmt: skip
    """Sends every payload on a connection of its own and never reads. Returns how much was sent.

    It disconnects after `seconds`, or if nothing could be sent for half a second and `is_done()`.
    """
    taken = 0
    with ExitStack() as stack, selectors.DefaultSelector() as selector:
        for payload in payloads:
            sock = stack.enter_context(connect(host, port))
            selector.register(sock, selectors.EVENT_WRITE, memoryview(payload))
        deadline = time.monotonic() + seconds
        while (left := deadline - time.monotonic()) > 0:
            ready = selector.select(min(left, 0.5))
            if not ready and is_done():
                break
            for key, _ in ready:
                try:
                    sent = key.fileobj.send(key.data[: 1 << 20])
                except OSError:
                    sent = len(key.data)
                taken += sent
                if sent == len(key.data):
                    selector.unregister(key.fileobj)
                else:
                    selector.modify(key.fileobj, selectors.EVENT_WRITE, key.data[sent:])
    return f"{taken / 1e6:.0f} MB sent"


def datagrams(host: str, port: int, payloads: Sequence[bytes], seconds: float) -> str:
    """Sends the datagrams evenly over that time and counts what comes back."""
    answered = 0
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.bind((SENDER, 0))
        sock.connect((_loopback(host), port))
        sock.setblocking(False)
        began = time.monotonic()
        for number, payload in enumerate(payloads):
            time.sleep(max(0.0, began + seconds * number / len(payloads) - time.monotonic()))
            answered += _received(sock)
            sock.send(payload)
        time.sleep(0.1)
        answered += _received(sock)
    return f"{answered} of {len(payloads)} answered"


def summarize(responses: collections.Counter[str]) -> str:
    """`3 x 200, 1 x unfinished`."""
    return ", ".join(f"{count} x {what}" for what, count in responses.most_common(4) if count)


def _each(payloads: Mapping[str, Sequence[bytes]]) -> Iterator[tuple[str, bytes]]:
    return ((host, payload) for host, several in payloads.items() for payload in several)


def _received(sock: socket.socket) -> int:
    count = 0
    with suppress(OSError):
        while sock.recv(65536):
            count += 1
    return count


class _Exchange:
    """A connection with what is still to be sent."""

    def __init__(self, sock: socket.socket, payload: bytes, marker: Marker, expected: int) -> None:
        self.sock = sock
        self.unsent = memoryview(payload)
        self._marker = marker
        self._missing = expected or math.inf
        self._tail = b""

    def write(self) -> bool:
        """True once everything is sent."""
        try:
            self.unsent = self.unsent[self.sock.send(self.unsent) :]
        except BlockingIOError:
            return False
        except OSError:  # the server has answered without reading everything
            self.unsent = self.unsent[:0]
        return not self.unsent

    def read(self, responses: collections.Counter[str]) -> bool:
        """Counts the responses. True once there will be no more."""
        try:
            data = self.sock.recv(1 << 20)
        except BlockingIOError:
            return False
        except OSError as error:
            responses[type(error).__name__] += 1
            return True
        seen = self._tail + data
        found = self._marker.pattern.findall(seen)
        responses.update(map(self._marker.meaning, found))
        self._tail = seen[1 - self._marker.size :]  # too short for a whole one to be counted twice
        self._missing -= len(found)
        return not data or self._missing <= 0


def connect(host: str, port: int, sender: str = SENDER) -> socket.socket:
    """A connection that does not block afterwards. Raises OSError."""
    sock = socket.create_connection((_loopback(host), port), SECONDS_MAX, (sender, 0))
    sock.setblocking(False)
    return sock


def _loopback(host: str) -> str:
    if not host.startswith("127."):
        raise ValueError(f"{host} is not a loopback address")
    return host
