"""Generates the inputs of a stranger who wants an agent to hold memory.

Each input is a valid beginning, followed by one element of its protocol that is repeated, nested, compressed
or announced and never sent. A protocol's function yields them by name.
"""

import struct
from collections.abc import Callable, Iterator
from functools import partial
from itertools import product
from typing import Any, NamedTuple

import hpack
import msgpack

from proconsul.wire.memberlist import MessageKind
from proconsul.wire.memberlist_packet import encode_compress, make_compound
from proconsul.wire.netrpc import encode_request


class Input(NamedTuple):
    name: str
    data: Any
    """The bytes of a connection, or a list of datagrams."""
    streams: int = 0
    """How many concurrent requests it opens."""
    queries: int = 0
    """How many DNS queries or gossip messages it has, of which the server may cache or await each."""


type Inputs = Iterator[Input]
BYTES_MAX = 48 << 10
REPEATS_MAX = 300

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA = 0
HEADERS = 1
RST_STREAM = 3
SETTINGS = 4
CONTINUATION = 9
END_STREAM = 1
END_HEADERS = 4
BLOCKING = "/v1/catalog/nodes?index=999999"


def repeat(element: Callable[[int], bytes], times: int = REPEATS_MAX) -> bytes:
    """Joins `element(0)`, `element(1)` and so on, up to about `BYTES_MAX`."""
    data = bytearray()
    for number in range(times):
        data += element(number)
        if len(data) >= BYTES_MAX:
            break
    return bytes(data)


def http1() -> Inputs:
    get = f"GET {BLOCKING}".encode()
    rest = b" HTTP/1.1\r\nHost: a\r\n"
    put = b"PUT /v1/txn" + rest
    chunked = put + b"Transfer-Encoding: chunked\r\n\r\n"
    fields = repeat(lambda n: b"%x:\r\n" % n, BYTES_MAX)
    yield Input("headers", get + rest + fields)
    yield Input("parameters", get + repeat(lambda n: b"&%x" % n, BYTES_MAX) + rest + b"\r\n")
    yield Input("some parameters", get + repeat(lambda n: b"&node-meta=%x" % n) + rest + b"\r\n")
    for terms in 100, 4000:
        yield Input(
            f"filter of {terms} terms",
            get + b"&filter=" + b"ID==a+or+" * terms + b"ID==a" + rest + b"\r\n",
        )
    for path in b"agent/checks", b"config/service-defaults":
        expression = b"Name==a+or+" * 1000 + b"Name==a"
        yield Input(
            f"filter of {path!r}",
            b"GET /v1/%b?index=999999&filter=%b%b\r\n" % (path, expression, rest),
        )
    yield Input("pipeline", repeat(lambda _: get + rest + b"\r\n"))
    yield Input("announced body", put + b"Content-Length: 500000\r\n\r\n[")
    yield Input("announced chunk", chunked + b"70000\r\n[")
    yield Input("chunks", chunked + repeat(lambda _: b"2\r\n[]\r\n", BYTES_MAX))
    yield Input("trailers", chunked + b"0\r\n" + fields)
    yield Input("JSON", put + b"Content-Length: 30004\r\n\r\n[" + b"{}," * 10_000 + b"{}]")


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return len(payload).to_bytes(3) + struct.pack(">BBI", kind, flags, stream) + payload


def unknown_settings(count: int, number: int) -> bytes:
    """Returns a frame with `count` identifiers that no frame with another number has."""
    first = 100 + count * number
    return frame(SETTINGS, 0, 0, b"".join(struct.pack(">HI", first + n, 1) for n in range(count)))


def _requests(
    method: str, path: str, flags: int, extra: list[tuple[str, str]]
) -> Callable[[int], bytes]:
    """Returns the headers of the nth stream. HPACK shrinks all but the first to a few bytes."""
    encoder = hpack.Encoder()
    fields = [
        (":method", method),
        (":scheme", "https"),
        (":authority", "a"),
        (":path", path),
        *extra,
    ]
    first = encoder.encode(fields, huffman=False)
    later = encoder.encode(fields, huffman=False)
    return lambda n: frame(HEADERS, flags, 2 * n + 1, later if n else first)


def http2_frames(method: str, path: str) -> Inputs:
    """Yields floods of every type of frame: for the connection, for an open stream and for idle ones."""
    start = PREFACE + frame(SETTINGS, 0, 0) + _requests(method, path, END_HEADERS, [])(0)
    sizes = {2: 5, 3: 4, 4: 6, 6: 8, 7: 8, 8: 4}
    for kind, stream in product(range(12), (0, 1, 3)):
        payload = (1).to_bytes(sizes.get(kind, 2))
        ids = range(3, 3 + REPEATS_MAX, 2) if stream == 3 else [stream] * (REPEATS_MAX // 2)
        yield Input(
            f"frames {kind} on stream {stream}",
            start + b"".join(frame(kind, 0, at, payload) for at in ids),
        )
    yield Input(
        "continuations",
        start + frame(HEADERS, 0, 3) + frame(CONTINUATION, 0, 3, b"\x82" * 900) * 60,
    )


def http2(method: str, path: str) -> Inputs:
    start = PREFACE + frame(SETTINGS, 0, 0)
    flags = END_HEADERS | (END_STREAM if method == "GET" else 0)
    request = _requests(method, path, flags, [])
    yield Input("announced message", start + request(0) + frame(DATA, 0, 1, b"\0\0\x3f\0\0"))
    for count in 100, 2000:
        yield Input(f"{count} unknown settings", start + repeat(partial(unknown_settings, count)))
    yield Input(
        "resets",
        start + repeat(lambda n: request(n) + frame(RST_STREAM, 0, 2 * n + 1, bytes(4)), 60),
    )
    yield Input("streams", start + repeat(request), REPEATS_MAX)
    yield Input(
        "streams with a byte",
        start + repeat(lambda n: request(n) + frame(DATA, 0, 2 * n + 1, b"\0"), 20),
        20,
    )
    for name, extra in {
        "a long header": [("a", "b" * 3700)],
        "a repeated header": [("a", "b" * 3700)] * 16,
        "cookies": [("cookie", "b" * 3700)] * 4,
        "many headers": [(f"{n:02x}", "bb") for n in range(100)],
    }.items():
        yield Input(
            f"streams with {name}", start + repeat(_requests(method, path, flags, extra), 20), 20
        )


def values() -> Inputs:
    """Yields unfinished msgpack values."""
    for name, head in ("string", b"\xdb"), ("list", b"\xdd"), ("map", b"\xdf"):
        yield Input(f"announced {name}", head + (900_000).to_bytes(4))
    yield Input("nested lists", b"\xdc\x00\x40" * 1000)
    yield Input("nested maps", b"\x82\xa1a\0\xa1b" * 1000)
    yield Input("empty maps", b"\xdc\xff\xff" + b"\x80" * 30_000)
    yield Input("tree", b"\xdc\x00\x40" + (b"\xdc\x00\x40" + (b"\x98" + b"\x80" * 8) * 64) * 63)


def messages(*prefixes: bytes) -> Inputs:
    for prefix, value in product(prefixes, values()):
        yield Input(f"{value.name} after {prefix[-12:]!r}", prefix + value.data)


def _query(**fields: object) -> bytes:
    return msgpack.packb({"Datacenter": "dc1", "MinQueryIndex": 999_999, **fields})


def netrpc() -> Inputs:
    yield from messages(b"", encode_request("AutoEncrypt.Sign", 1, b"\x81\xa1a"))
    yield Input("pipeline", repeat(lambda n: encode_request("Catalog.ListNodes", n, _query())))
    long = _query(Filter="ID==b or " * 1000 + "ID==b")
    yield Input("filter", encode_request("Catalog.ListNodes", 1, long))
    wide = _query(NodeMetaFilters={f"{n:x}": "" for n in range(1500)})
    yield Input("wide query", encode_request("Catalog.ListNodes", 1, wide))


def _yamux(kind: int, flags: int, stream: int, data: bytes = b"") -> bytes:
    return struct.pack(">BBHII", 0, kind, flags, stream, len(data)) + data


def yamux() -> Inputs:
    streams = range(1, 2 * REPEATS_MAX, 2)
    for kind, flags in product(range(4), (0, 1, 2, 4, 5, 8, 9)):
        data = b"".join(_yamux(kind, flags, at) for at in streams)
        opens = kind < 2 and flags == 1
        yield Input(f"frames {kind} with flags {flags}", data, len(streams) if opens else 0)
    for name, data in {
        "a byte": b"\x82",
        "half a request": encode_request("KVS.Get", 1, b"\x81"),
        "a query": encode_request("Catalog.ListNodes", 1, _query()),
        "a query and a byte": encode_request("Catalog.ListNodes", 1, _query()) + b"\x82",
    }.items():
        yield Input(
            f"streams with {name}", b"".join(_yamux(0, 1, at, data) for at in streams[:20]), 20
        )


def raft() -> Inputs:
    yield from messages(*(bytes([kind]) + b"\x82\xa7Entries" for kind in range(4)))
    yield Input("entries", b"\0\x82\xa7Entries\xdc\x04\x00" + (b"\x9f" + b"\x80" * 15) * 1023)


def gossip_stream() -> Inputs:
    yield from messages(b"\x00", b"\x06", b"\x08")
    yield Input("announced ciphertext", b"\x0a" + (19 << 20).to_bytes(4) + b"a")
    state = b"\x06" + msgpack.packb({"Nodes": 0, "UserStateLen": 19 << 20})
    table = b"\x06" + msgpack.packb({"Nodes": 99_999})
    row = msgpack.packb({"Name": "a", "Addr": bytes(4)}, use_bin_type=False)
    for name, data in {
        "state": state + bytes(900_000),
        "rows": table + row * 3000,
        "empty rows": table + b"\x80" * 10_000,
    }.items():
        yield Input(name, data[:BYTES_MAX])
        compressed = encode_compress(data)
        yield Input(f"compressed {name}", compressed)
        yield Input(f"unfinished compressed {name}", compressed[:-4])


def wan_packets() -> Inputs:
    yield Input("announced packet", (60_000).to_bytes(4))
    yield Input("huge packet", (1 << 30).to_bytes(4))
    yield Input("empty packets", bytes(4 * REPEATS_MAX))


def gossip_packets() -> Inputs:
    """Yields every kind of message: plain, and compressed in compounds."""
    for kind in MessageKind:
        fields = {
            "Target": b"\x0a\x01\x09\x09",
            "Addr": b"\x0a\x01\x09\x09",
            "Port": 1,
            "Incarnation": 1,
        }
        plain = [
            bytes([kind])
            + msgpack.packb({**fields, "SeqNo": n, "Node": f"n{n}"}, use_bin_type=False)
            for n in range(REPEATS_MAX)
        ]
        yield Input(kind.name, plain[:100], queries=100)
        yield Input(
            f"compressed {kind.name}",
            [encode_compress(make_compound(plain[100:]))],
        )


def dns_packets() -> Inputs:
    def query(name: bytes, questions: int = 1, records: int = 0) -> bytes:
        return struct.pack(">6H", 1, 0x100, questions, 0, 0, records) + name + b"\6consul\0\0\1\0\1"

    for kind in b"\4node", b"\7service", b"\5query":
        yield Input(
            f"names of {kind[1:]!r}", [query(b"\3%03d" % n + kind) for n in range(100)], queries=100
        )
    long = b"\1a" * 120
    yield Input("announced records", [query(long, 65535, 65535)])
    yield Input("compressed questions", [query(long, 5001) + b"\xc0\x0c\0\1\0\1" * 5000])
    yield Input(
        "compressed records", [query(long, 1, 3000) + (b"\xc0\x0c\0\x10\0\1" + bytes(6)) * 3000]
    )


def dns_stream() -> Inputs:
    yield Input("announced message", b"\xff\xff")
    for packets in dns_packets():
        yield packets._replace(data=b"".join(len(each).to_bytes(2) + each for each in packets.data))


def tls() -> Inputs:
    hello = b"\x16\3\1\0\4\1\1\0\0"
    yield Input("announced record", b"\x16\3\1\x40\0")
    yield Input("hello in single bytes", hello + repeat(lambda _: b"\x16\3\1\0\1a"))
    yield Input("empty records", repeat(lambda _: b"\x16\3\1\0\0"))
