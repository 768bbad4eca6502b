"""Generates HTTP checks, and serves their targets over HTTP/1.1 and HTTP/2.

The generator leaves out timeouts, proxies, certificates, host names other than localhost, and Referer.
"""

import gzip
import http.client
import re
import socket
import socketserver
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from random import Random
from typing import Any

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection

from tests.interop.raw_requests import vary
from tests.support.certs import CertificateFiles

SCHEMES = ["http://", "https://", "https://", "https://", "HTTP://", "", "ftp://"]
USERS = [
    "",
    "user:secret@",
    "user@",
    ":secret@",
    "a%40b:p%3A%2F%C3%BC@",
    "user:p@ss:w@",
    "user:100%@",
]
HOSTS = ["127.0.0.1", "localhost", "LOCALHOST", "", "0.0.0.0", "[::ffff:127.0.0.1]"]
PATHS = [
    "", "/", "/a b", "/ü", "/%C3%bc", "/a%2Fb", "/a%2Fb c", "//a/../b", "/a;b=c,d", "/{a}|", "/100%", "/[a]",
    "?", "?a=1&b=%20+", "?a={b}|%zz", "#top", "?a#b?c", "/a\n",
]  # fmt: skip
HEADERS: list[dict[str, list[str]]] = [
    {}, {"X-A": ["1", " 2 "]}, {"X-A": ["ü"]}, {"X-A": [""]}, {"X-A": ["a\nb"]}, {"X A": ["1"]},
    {"Authorization": ["Bearer t"]}, {"Host": ["virtual"]}, {"User-Agent": ["mine"]}, {"User-Agent": [""]},
    {"Accept": ["a/b"]}, {"Accept-Encoding": ["identity"]}, {"Content-Length": ["99"]},
]  # fmt: skip
STATUSES = [200, 201, 204, 299, 300, 301, 304, 401, 429, 500, 503, 999]
STATUS_LINES = [
    b"HTTP/1.1 %d OK", b"HTTP/1.0 %d OK", b"HTTP/1.1 %d", b"HTTP/1.1  %d Two: words",
    b"HTTP/1.1 %d gr\xc3\xbcn",
    b"HTTP/1.1 100 Continue\n\nHTTP/1.1 %d OK", b"HTTP/1.1 103 Hints\nLink: </a>\n\nHTTP/1.1 %d OK",
    b"HTTP/2.0 %d OK", b"ICY %d OK", b"\nHTTP/1.1 %d OK",
]  # fmt: skip
RESPONSE_HEADERS = [
    b"A: b", b"A: b\n c", b"A : b", b"A B: c", b"A:", b"A: \xff", b"no colon", b"A: " + b"x" * 30_000,
    b"Upgrade: h2\nConnection: Upgrade", b"Connection: keep-alive",
]  # fmt: skip
FRAMINGS = [
    (b"Content-Length: 4", b"fine"), (b"B: c", b"fine"), (b"Content-Length: 9", b"short"),
    (b"Content-Length: 2", b"long"), (b"Content-Length: 4\nContent-Length: 4", b"fine"),
    (b"Content-Length : 2", b"fine"), (b"Content-Length: 1\nContent-Length: 2", b"no"),
    (b"Transfer-Encoding: Chunked", b"2;a\r\nfi\r\n2\r\nne\r\n0\r\nA: b\r\n\r\n"),
    (b"Transfer-Encoding: chunked\nContent-Length: 1", b"4\r\nfine\r\n0\r\n\r\n"),
    (b"Transfer-Encoding: chunked", b"3\r\ncut\r\n"), (b"Transfer-Encoding: identity", b"fine"),
    (b"Content-Encoding: gzip", gzip.compress(b"fine", mtime=0)), (b"Content-Encoding: gzip", b"plain text"),
    (b"B: c", b"x" * 9000 + b"end"),
]  # fmt: skip
LOCATIONS = [
    "/{path}",
    "../../../{path}?a=1",
    "/{path}/a b",
    "{same}/{path}",
    "{secure}/{path}",
    "/{first}",
]
_COMPARED = (
    "host",
    "authorization",
    "x-a",
    "user-agent",
    "accept",
    "accept-encoding",
    "content-length",
)
_CASE = re.compile(r"/case(\d+)-(ours|real)(-moved)?")
_SERVER = H2Configuration(client_side=False, validate_inbound_headers=False)
_GOAWAY = bytes.fromhex("000008 07 00 00000000 00000001 00000000")


@dataclass
class Case:
    check: dict[str, Any]
    """`SIDE` in its URL stands for the agent."""
    status: int
    response: bytes
    redirect: tuple[int, str] | None
    requests: dict[str, set[str]] = field(
        default_factory=lambda: {"ours": set(), "real": set()}, repr=False
    )


class Targets(socketserver.ThreadingTCPServer):
    """One port that speaks HTTP/1.1 in plain text, and only HTTP/2 with TLS."""

    daemon_threads = True
    request_queue_size = 1024

    def __init__(self, files: CertificateFiles) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self._cases: dict[int, Case] = {}
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._tls.load_cert_chain(files.certificate, files.key)
        self._tls.set_alpn_protocols(["h2"])

    @contextmanager
    def running(self) -> Iterator[Targets]:
        threading.Thread(target=self.serve_forever, daemon=True).start()
        with self:
            try:
                yield self
            finally:
                self.shutdown()

    def generate(self, seed: int) -> Case:
        random = Random(seed)
        first = f"case{seed}-SIDE"
        scheme = vary(random, SCHEMES, 0.3)
        host = f"{vary(random, HOSTS, 0.3)}:{self.server_address[1]}"
        check = {
            "HTTP": f"{scheme}{vary(random, USERS, 0.4)}{host}/{first}{vary(random, PATHS, 0.5)}",
            "Method": vary(random, ["", "POST", "PUT", "HEAD", "DELETE", "get", "A B"], 0.4),
            "Body": vary(random, ["", "ü"], 0.4),
            "Header": vary(random, HEADERS, 0.5),
            "TLSSkipVerify": True,
        }
        status = vary(random, STATUSES, 0.4)
        (framing, body) = vary(random, FRAMINGS, 0.6)
        lines = [
            vary(random, STATUS_LINES, 0.4) % status,
            vary(random, RESPONSE_HEADERS, 0.4),
            framing,
        ]
        head = b"\n".join([*lines, b"\n"]).replace(b"\n", vary(random, [b"\r\n", b"\n"], 0.3))
        location = random.choice(LOCATIONS).format(
            first=first, path=f"{first}-moved", same=scheme + host, secure=f"https://{host}"
        )
        redirect = vary(random, [None, (random.choice([301, 302, 303, 307, 308]), location)], 0.6)
        case = self._cases[seed] = Case(check, status, head + body, redirect)
        return case

    def finish_request(self, request: Any, client_address: Any) -> None:
        with suppress(OSError, ValueError):
            if request.recv(1, socket.MSG_PEEK) != b"\x16":
                self._serve_plain(request)
                return
            with self._tls.wrap_socket(request, server_side=True) as secure:
                self._serve_http2(secure)

    def _serve_plain(self, connection: socket.socket) -> None:
        with connection.makefile("rb") as reader:
            method, target, _ = reader.readline().decode().split(" ")
            headers = http.client.parse_headers(reader)
            body = reader.read(int(headers.get("Content-Length", 0)))
        case, status, location = self._record(method, target, headers.items(), body)
        moved = f"HTTP/1.1 {status} Moved\r\nLocation: {location}\r\n\r\n".encode()
        connection.sendall(moved if location else case.response)

    def _serve_http2(self, connection: socket.socket) -> None:
        http2 = H2Connection(_SERVER)
        fields = []
        body = b""
        http2.initiate_connection()
        while data := connection.recv(65536):
            for event in http2.receive_data(data):
                if isinstance(event, events.RequestReceived):
                    fields = [
                        (k.decode().replace(":authority", "host"), v.decode())
                        for k, v in event.headers
                    ]
                elif isinstance(event, events.DataReceived):
                    body += event.data
                elif isinstance(event, events.StreamEnded):
                    method = dict(fields)[":method"]
                    target = dict(fields)[":path"]
                    _, status, location = self._record(method, target, fields, body)
                    connection.sendall(
                        http2.data_to_send() + _GOAWAY
                    )  # as nginx does without keep-alive
                    http2.send_headers(1, [(":status", str(status)), ("location", location)])
                    http2.send_data(1, b"" if method == "HEAD" else b"fine", end_stream=True)
            connection.sendall(http2.data_to_send())

    def _record(
        self, method: str, target: str, fields: list[tuple[str, str]], body: bytes
    ) -> tuple[Case, int, str]:
        """Returns the case, and the status and the location of the response."""
        seed, side, has_moved = _CASE.findall(target)[-1]
        case = self._cases[int(seed)]
        compared = sorted((k.lower(), v.strip()) for k, v in fields if k.lower() in _COMPARED)
        case.requests[side].add(f"{method} {target.replace(side, 'SIDE')} {compared} {body!r}")
        if case.redirect is None or has_moved:
            return case, case.status, ""
        return case, case.redirect[0], case.redirect[1].replace("SIDE", side)
