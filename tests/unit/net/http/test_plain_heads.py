"""The fast path for usual heads changes no result of the parser."""

import random
from collections.abc import Callable

from proconsul.net.http import Request, syntax

FIELDS = (
    b"A: 1", b"a:2 \t", b"B:", b"C: x:\xff\x85", b"Host: other", b" folded", b"Connection: a, close",
    b"Content-Length: 3", b"Content-Length: x", b"Transfer-Encoding: chunked", b"Expect: 100-continue",
    b"Expect: more",
)  # fmt: skip


def random_head(rng: random.Random) -> bytes:
    lines = [b"GET /a?b HTTP/1.1", b"Host: x:1", *rng.choices(FIELDS, k=rng.randrange(5))]
    head = bytearray(b"\r\n".join(lines))
    for _ in range(rng.randrange(3)):
        at = rng.randrange(len(head) + 1)
        head[at : at + rng.randrange(2)] = rng.choices(
            b"\r\n\t :0a\0\x0b\x7f\xff", k=rng.randrange(2)
        )
    return bytes(head) + b"\r\n\r\n"


def outcome(parse: Callable[..., Request], head: bytes) -> object:
    try:
        request = parse(head, ("", 0), 4)
    except syntax.BadRequestError as error:
        return str(error)
    return [getattr(request, name) for name in Request.__slots__]


def test_both_paths_agree_on_generated_heads() -> None:
    rng = random.Random(0)
    for _ in range(10_000):
        head = random_head(rng)
        assert outcome(syntax.parse_head, head) == outcome(syntax._parse_any_head, head), head
