"""Generates HTTP requests byte by byte, sends them, and reads the responses.

Each part of a request has a usual form and a list of others. The generator leaves out timing, bodies above
1 MiB, tokens, and all endpoints except those of keys, transactions and services.
"""

import asyncio
import base64
import gzip
import http.client
import socket
from contextlib import suppress
from dataclasses import dataclass, field
from random import Random

from tests.support.blocking import run_blocking
from tests.support.http2_client import http2_connection

KEYS = [
    b"a", b"b/c", b"a/", b"%61", b"a%2Fb", b"a%20b", b"a+b", "ü".encode(), b"%C3%BC", b"a%", b"a%zz", b"a%25",
    b"a#b", b"a%23b", b"a%3Fb", b'a"{|}^`<>', b"a\\b", b"a;b=c", b"a%00", b"a%0Ab", b"a%FF", b"a\x7f", b"a b",
    b"a\tb", b"a%C2%A0b", b"", b"/a", b"../kv/a", b"b//c", b"b/../a", b".a", b"a:b@c", b"x" * 3000,
]  # fmt: skip
PREFIXES = [
    b"/v1", b"//v1", b"/./v1", b"/x/../v1", b"/V1", b"/%761", b"v1", b"http://other/v1", b"HTTPS://u@h:1/v1",
]  # fmt: skip
QUERIES = [
    b"", b"?", b"?flags=7", b"?%66lags=%37", b"?flags=7&flags=8", b"?&&flags=7&", b"?flags=7#x", b"?flags",
    b"?flags=+7", b"?x=1;flags=7", b"?x=%zz", "?x=ü".encode(), b"?=&flags=007", b"?cas=0", b"?recurse",
    b"?raw", b"?keys", b"?dc=", b"??flags=7", b"?x=/a?b&flags=7", b"?FLAGS=7",
]  # fmt: skip
HEADERS = [
    b"Connection: Upgrade, HTTP2-Settings\nUpgrade: h2c\nHTTP2-Settings: AAMAAABkAAQCAAAAAAIAAAAA",
    b"Connection: upgrade\nUpgrade: websocket", b"Connection: Upgrade\nUpgrade: TLS/1.2", b"Upgrade: h2c",
    b"Connection: close", b"Connection: Keep-Alive\nKeep-Alive: timeout=5", b"Connection: TE, Close",
    b"Connection: Content-Length, Transfer-Encoding", b"Proxy-Connection: close", b"TE: trailers",
    b"Proxy-Authorization: Basic eDp5", b"Trailer: X-Sum", b"Expect: 100-continue", b"Expect: 100-Continue",
    b"Expect:", b"Expect: other", b"Accept-Encoding: gzip", b"Accept-Encoding: br, gzip;q=0",
    b"Content-Encoding: gzip", b"Content-Type: application/x-www-form-urlencoded", b"Range: bytes=0-0",
    b"Content-Type: application/json; charset=utf-16", b"Content-Type: multipart/form-data; boundary=x",
    b"If-None-Match: *", b"X-HTTP-Method-Override: DELETE", b"X: a\n b\n\tc", b"X:", b"X:\ta \t", b"X_Y.z: a",
    "X: ü".encode(), b"X: \xff", b"X: a\x00", b"X: a\rb", b"X : a", b"X", b"X(: a", b"X: " + b"a" * 9000,
    b"Cookie: a=1\nCookie: b=2", b"Cache-Control: no-cache",
]  # fmt: skip
HOSTS = [
    b"Host: x",
    b"host:[::1]:8500 ",
    b"Host:",
    b"",
    b"Host: a\nHost: b",
    b"Host: a b",
    b"Host: a_b.",
]
VALUES = [
    b"new",
    b"",
    b"flags=9&cas=0",
    b"\r\n\r\n0\r\n\r\n",
    bytes(range(256)),
    gzip.compress(b"x", mtime=0),
]
JSON_FORMS = [
    b"%b",
    b" \r\n\t%b\r\n",
    b"\xef\xbb\xbf%b",
    b"%b trailing",
    b"%b{}",
    b"%b\x00",
    b"/**/%b",
]
TAGS = [
    b'"Tags":["a"]', b'"tAGS":["a"]', b'"Tags":["a"],"Tags":["b"]', b'"\\u0054ags":["\\u00fc\\/"]',
    b'"Tags":["\xfc"]', b'"Tags":["\\ud800"]', b'"Tags":["\\ud83d\\ude00"]', b'"Tags":["a",]',
    b'"Tags":["\t"]', b'"Tags":null',
    b'"Tags":[null]', b'"Port":8e1', b'"Port":80.0', b'"Port":"80"', b'"Port":-0', b'"Port":1,"port":null',
]  # fmt: skip
LENGTHS = [
    b"Content-Length: %(n)d", b"content-length:\t00%(n)d ", b"Content-Length: %(n)d\nContent-Length: %(n)d",
    b"Content-Length:\n %(n)d", b"Content-Length: +%(n)d", b"Content-Length: %(n)d, %(n)d",
    b"Content-Length: %(n)d\nContent-Length: 1%(n)d", b"Content-Length : %(n)d", b"Content-Length: -1",
    b"Content-Length: 0x%(n)x", b"Content-Length: 99999999999999999999", b"Content-Length:",
]  # fmt: skip
CODINGS = [
    b"Transfer-Encoding: chunked", b"transfer-encoding:\tCHUNKED ", b"Transfer-Encoding: gzip, chunked",
    b"Content-Length: 1\nTransfer-Encoding: chunked", b"Transfer-Encoding: identity", b"Transfer-Encoding:",
    b"Transfer-Encoding: chunked\nTransfer-Encoding: chunked", b"Transfer-Encoding : chunked",
]  # fmt: skip
CHUNKS = [b"%x\r\n%b\r\n", b"00%X\r\n%b\r\n", b'%x;a="b"\r\n%b\r\n', b"%x \t\r\n%b\r\n"]
BAD_CHUNKS = [
    b"1\nx\r\n",
    b"1\r\nx\n",
    b"1\r\nxy\r\n",
    b"0x1\r\nx\r\n",
    b"-1\r\n",
    b" 1\r\nx\r\n",
    b"\r\n",
]
_PROBE = b"GET /v1/status/leader HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"


@dataclass
class RawRequest:
    """Lines in `headers` are separated by LF. `payload` is the body with its framing."""

    method: bytes
    target: bytes
    version: bytes
    headers: bytes
    line_end: bytes
    body: bytes = field(repr=False)
    payload: bytes = field(repr=False)
    is_broken: bool
    """True if the body is cut off, or has a malformed chunk."""
    cuts: list[int]
    """The offsets at which a new TCP segment begins."""

    def encode(self) -> bytes:
        lines = [b" ".join((self.method, self.target, self.version)), *self.headers.split(b"\n")]
        return self.line_end.join([*filter(None, lines), b"", self.payload])


def vary[T](random: Random, forms: list[T], chance: float = 0.15) -> T:
    """Returns the first form, or with `chance` any of them."""
    return random.choice(forms) if random.random() < chance else forms[0]


def generate(random: Random) -> RawRequest:
    path, body = _operation(random)
    method = vary(
        random,
        [b"PUT", b"GET", b"GET", b"DELETE", b"POST", b"HEAD", b"OPTIONS", b"put", b"X-Y"],
        0.3,
    )
    target = vary(random, PREFIXES, 0.1) + path + vary(random, QUERIES, 0.3)
    headers = random.sample(HEADERS, random.randrange(3))
    is_broken = random.random() < 0.1
    if random.random() < 0.15:
        version = b"HTTP/2"
        payload = body
        headers += [b"Content-Length: %d" % len(body)] * (is_broken or random.random() < 0.5)
    else:
        version = vary(
            random,
            [b"HTTP/1.1", b"HTTP/1.0", b"HTTP/1.0", b"HTTP/1.2", b"HTTP/3.0", b"http/1.1", b""],
        )
        framing, payload = _frame(random, body)
        headers += [vary(random, HOSTS, 0.1), framing]
    if is_broken and payload != body and random.random() < 0.5:
        payload = random.choice(BAD_CHUNKS) + payload
    elif is_broken := is_broken and bool(payload):
        payload = payload[: random.randrange(len(payload))]
    random.shuffle(headers)
    line_end = vary(random, [b"\r\n", b"\n"], 0.3)
    cuts = sorted(random.sample(range(200), 3))
    return RawRequest(
        method, target, version, b"\n".join(headers), line_end, body, payload, is_broken, cuts
    )


def _operation(random: Random) -> tuple[bytes, bytes]:
    value = vary(
        random, [random.choice(VALUES), b"x" * 70_000, b"x" * 524_288, b"x" * 524_289], 0.03
    )
    match random.randrange(6):
        case 0:
            service = b'{"Name":"web",%b}' % vary(random, TAGS, 0.7)
            return b"/agent/service/register", vary(random, JSON_FORMS, 0.3) % service
        case 1:
            write = b'[{"KV":{"Verb":"set","Key":"a","Value":"%b"}}]' % base64.b64encode(value)
            return b"/txn", vary(random, JSON_FORMS, 0.3) % write
    return b"/kv/" + vary(random, KEYS, 0.4), value


def _frame(random: Random, body: bytes) -> tuple[bytes, bytes]:
    if random.random() < 0.5:
        return vary(random, LENGTHS) % {b"n": len(body)}, body
    cut = random.randint(0, len(body))
    chunks = [
        vary(random, CHUNKS, 0.3) % (len(part), part) for part in (body[:cut], body[cut:]) if part
    ]
    end = vary(random, [b"0\r\n\r\n", b"000;a\r\n\r\n", b"0\r\nX-Sum: 1\r\n\r\n"], 0.3)
    return vary(random, CODINGS), b"".join(chunks) + end


def send(address: str, request: RawRequest, *, reuse: bool) -> int:
    """Returns the status, or 0 for a reset. With `reuse`, a connection that stays open must be usable."""
    if request.version == b"HTTP/2":
        return run_blocking(asyncio.wait_for(_send_by_http2(address, request), 60))
    data = request.encode()
    with socket.create_connection((address, 8500), 60) as connection:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with suppress(OSError):  # the response may come before the end of the request
            for start, end in zip([0, *request.cuts], [*request.cuts, None], strict=True):
                connection.sendall(data[start:end])
            if request.is_broken:
                connection.shutdown(socket.SHUT_WR)
        with http.client.HTTPResponse(connection, method=request.method.decode()) as response:
            response.begin()
            if reuse and not response.will_close:
                response.read()
                connection.sendall(_PROBE)
                assert connection.recv(99).startswith(b"HTTP/1.1 200 "), (address, request)
            return response.status


def has_no_length(request: RawRequest) -> bool:
    """Returns True if Go ignores the header that frames the body, and so takes the body for empty."""
    lines = request.headers.lower().replace(b"\n ", b" ").split(b"\n")
    is_chunked = any(line.startswith(b"transfer-encoding") for line in lines)
    return b"content-length:" in lines or (is_chunked and request.version == b"HTTP/1.0")


async def _send_by_http2(address: str, request: RawRequest) -> int:
    lines = [line.partition(b":") for line in request.headers.split(b"\n") if line]
    fields = [(name.lower(), value.strip()) for name, _, value in lines]
    async with http2_connection(address, 8501) as client:
        stream = client.begin(request.method, request.target, fields, end=False)
        await client.send(stream, request.payload)
        return (await client.reply(stream)).status
