"""net/rpc framing, with bytes as a real Consul 1.8.7 wrote them."""

import tracemalloc

import msgpack
import pytest

from proconsul.util.errors import WireError
from proconsul.wire.netrpc import (
    RpcRequest,
    RpcResponse,
    encode_request,
    encode_response,
    request_decoder,
    response_decoder,
)

GOLDEN_RESPONSES = {
    "leader": (
        b"\x83\xa5Error\xa0\xa3Seq\x01\xadServiceMethod\xadStatus.Leader\xaf127.0.0.1:21930",
        RpcResponse("Status.Leader", 1, "", b"\xaf127.0.0.1:21930"),
    ),
    "error": (
        b"\x83\xa5Error\xbfrpc: can't find service Foo.Bar"
        b"\xa3Seq\xcc\xc8\xadServiceMethod\xa7Foo.Bar\x80",
        RpcResponse("Foo.Bar", 200, "rpc: can't find service Foo.Bar", b"\x80"),
    ),
}


@pytest.mark.parametrize("name", GOLDEN_RESPONSES)
def test_golden_responses(name: str) -> None:
    data, expected = GOLDEN_RESPONSES[name]
    decoder = response_decoder()
    decoder.feed(data)
    assert decoder.next() == expected
    assert decoder.next() is None
    assert decoder.idle


def test_request_bytes() -> None:
    assert encode_request("Status.Ping", 7, b"\x80") == (
        b"\x82\xadServiceMethod\xabStatus.Ping\xa3Seq\xcf" + bytes(7) + b"\x07\x80"
    )


def test_pipelined_requests_in_any_chunks() -> None:
    requests = [
        RpcRequest(f"KVS.Get{i}", i, b"\xdb" + (i * 1000).to_bytes(4, "big") + b"x" * (i * 1000))
        for i in range(5)
    ]
    data = b"".join(encode_request(each.method, each.seq, each.body) for each in requests)
    for size in (1, 7, 64, len(data)):
        decoder = request_decoder()
        got = []
        for start in range(0, len(data), size):
            decoder.feed(data[start : start + size])
            while (request := decoder.next()) is not None:
                got.append(request)
        assert got == requests
        assert decoder.idle


@pytest.mark.parametrize("received_bytes", [1000, 65536])
def test_a_long_body_is_counted_while_it_arrives(received_bytes: int) -> None:
    body = b"\xdd" + (1_000_000).to_bytes(4, "big") + bytes(n % 127 for n in range(1_000_000))
    data = encode_request("ACL.TokenBatchRead", 1, body) + encode_request("Status.Ping", 2, b"\x80")
    decoder = request_decoder()
    got = []
    for start in range(0, len(data), received_bytes):
        assert got or decoder.held_bytes >= start - 100
        decoder.feed(data[start : start + received_bytes])
        got += iter(decoder.next, None)
    assert [request.body for request in got] == [body, b"\x80"]
    assert decoder.held_bytes == 0


def test_errors_keep_their_text() -> None:
    decoder = response_decoder()
    text = "ACL not found ü" + "x" * 70000
    decoder.feed(encode_response("KVS.Get", 1 << 63, b"", text))
    assert decoder.next() == RpcResponse("KVS.Get", 1 << 63, text, b"\x80")


@pytest.mark.parametrize(
    "data",
    [
        b"\x01\x80",  # a header that is no map
        b"\x81\xadServiceMethod\x05\x80",
        b"\x81\xa3Seq\xa1x\x80",
        b"\x81\xa3Seq\xff\x80",
        b"\x81\xa1a" + b"\x91" * 3,  # lists in a header
        b"\x80" + b"\x91" * 5000,  # a body nested too deeply
        b"\x80\xc1",
        b"\xdf\xff\xff\xff\xff",  # a header of 4 billion fields
    ],
)
def test_malformed(data: bytes) -> None:
    decoder = request_decoder()
    decoder.feed(data)
    with pytest.raises(WireError):
        decoder.next()


def test_size_is_bounded() -> None:
    decoder = request_decoder(bytes_max=100_000)
    decoder.feed(b"\x80\xdd\xff\xff\xff\xff")
    assert decoder.next() is None
    for _ in range(3):
        decoder.feed(bytes(50_000))
        assert decoder.next() is None
    with pytest.raises(WireError, match="larger than"):
        decoder.feed(bytes(50_000))


def test_streams_that_wait_for_their_responses_take_little_memory() -> None:
    request = encode_request("Status.Ping", 1, b"\x80")
    tracemalloc.start()
    decoders = [request_decoder() for _ in range(200)]
    for decoder in decoders:
        decoder.feed(request)
        assert decoder.next() is not None
    held = tracemalloc.get_traced_memory()[0]
    tracemalloc.stop()
    assert held < 2000 * len(decoders)


@pytest.mark.parametrize(
    "header",
    [
        {"ServiceMethod": "KVS.Get", "Seq": (1 << 64) - 1},
        {"ServiceMethod": "KVS.Get", "Seq": -1},
        {"ServiceMethod": "KVS.Get", "Seq": 1.0},
        {"ServiceMethod": "KVS.Get", "Unknown": 1},
        {"ServiceMethod": b"KVS.Get"},
        {"ServiceMethod": None},
        {"ServiceMethod": "x" * 2000},
        {},
        ["KVS.Get", 1],
    ],
)
@pytest.mark.parametrize(
    "body", [b"\x80", b"\xc1", b"\xda\x01\x00" + bytes(256), b"\x91" * 5000 + b"\x01"]
)
def test_a_message_in_one_chunk_is_validated_like_one_in_two(header: object, body: bytes) -> None:
    data = msgpack.packb(header) + body

    def outcome(*chunks: bytes) -> object:
        decoder = request_decoder(bytes_max_of=lambda _: 6000 if len(body) > 300 else 100)
        for chunk in chunks:
            decoder.feed(chunk)
        try:
            return decoder.next(), decoder.idle
        except WireError as error:
            return str(error)

    assert outcome(data) == outcome(data[:1], data[1:])
