"""When `connect dial` may pass the end of its input on, without cancelling an HTTP request."""

import tracemalloc

import pytest

from proconsul.mesh.builtin_proxy.http_exchanges import HttpExchanges

GET = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"
OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
CHUNKS = (
    b"Transfer-Encoding: Chunked\r\n\r\n3;x=y\r\n0\r\n\r\nA\r\n0123456789\r\n0\r\nSum: 1\r\n\r\n"
)


def after(sent: bytes, received: bytes = b"") -> HttpExchanges:
    exchanges = HttpExchanges()
    exchanges.note_sent(sent)
    exchanges.note_received(received)
    return exchanges


@pytest.mark.parametrize(
    ("sent", "received"),
    [
        (GET, OK),
        (b"\r\nGET / HTTP/1.0\n\n\n", OK),
        (GET * 2 + b"junk\n", OK * 2),
        (GET, b"HTTP/1.1 200 OK\r\n" + CHUNKS),
        (b"PUT / HTTP/1.1\r\n" + CHUNKS, b"HTTP/1.1 100 Continue\r\n\r\n" + OK),
        (b"PUT / HTTP/1.1\r\ncontent-length: %d\r\n\r\n%s" % (len(GET), GET), OK),
        (GET.replace(b"GET", b"HEAD"), OK.removesuffix(b"ok")),
        (GET, b"HTTP/1.1 304 Not Modified\r\nContent-Length: 2\r\n\r\n"),
        (GET, b"HTTP/1.1 101 Switching Protocols\r\n\r\n"),
    ],
)
def test_a_response_is_awaited_until_its_last_byte(sent: bytes, received: bytes) -> None:
    exchanges = HttpExchanges()
    for byte in sent:
        exchanges.note_sent(bytes([byte]))
    for byte in received:
        assert exchanges.awaits_response
        assert exchanges.is_cut_short
        exchanges.note_received(bytes([byte]))
    assert not exchanges.awaits_response
    assert not exchanges.is_cut_short


def test_a_response_without_a_length_ends_with_the_connection() -> None:
    exchanges = after(GET, b"HTTP/1.0 200 OK\r\n\r\n" + OK)
    assert exchanges.awaits_response
    assert not exchanges.is_cut_short


@pytest.mark.parametrize(
    ("sent", "received"),
    [
        (b"SSH-2.0-OpenSSH\r\n" + GET, b""),
        (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", b""),
        (GET[:-1], b""),
        (b"PUT / HTTP/1.1\r\nContent-Length: 9\r\n\r\nshort", b""),
        (b"PUT / HTTP/1.1\r\nContent-Length: -1\r\n\r\n", b""),
        (GET, GET),
    ],
)
def test_other_protocols_and_incomplete_requests_await_nothing(
    sent: bytes, received: bytes
) -> None:
    assert not after(sent, received).awaits_response


def test_requests_that_get_no_response_take_limited_memory() -> None:
    exchanges = HttpExchanges(outstanding_max=100)
    with_long_method = b"A" * 30_000 + GET
    tracemalloc.start()
    try:
        for _ in range(50):
            exchanges.note_sent(with_long_method)
        exchanges.note_sent(GET * 5000)
        kept, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert kept < 100_000
    assert exchanges.awaits_response
