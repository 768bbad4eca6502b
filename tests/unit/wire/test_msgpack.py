"""msgpack from peers: lists that are announced and never come cost nothing."""

import tracemalloc

import pytest

from proconsul.util.errors import WireError
from proconsul.wire import msgpack
from proconsul.wire.msgpack_stream import StreamDecoder

_NESTED_ANNOUNCEMENTS = b"\xdd\x00\x00\xff\xff" * 1000


@pytest.mark.parametrize(
    "decode", [msgpack.unpack, msgpack.size_of_first], ids=["unpack", "size_of_first"]
)
def test_announced_lists_are_not_allocated(decode: object) -> None:
    assert callable(decode)
    tracemalloc.start()
    try:
        with pytest.raises(WireError):
            decode(_NESTED_ANNOUNCEMENTS)
        assert tracemalloc.get_traced_memory()[1] < 1 << 20
    finally:
        tracemalloc.stop()


def test_the_first_value_and_where_it_ends() -> None:
    assert msgpack.size_of_first(b"\x92\x01\xa1arest") == 4
    with pytest.raises(WireError, match="truncated"):
        msgpack.size_of_first(b"\x92\x01")


def test_trailing_bytes_and_too_many_items_are_refused() -> None:
    assert msgpack.unpack(msgpack.pack([1] * 300)) == [1] * 300
    with pytest.raises(WireError):
        msgpack.unpack(b"\x01\x02")
    with pytest.raises(WireError):
        msgpack.unpack(msgpack.pack([1] * 300), items_max=299)


def test_a_value_of_a_stream_has_few_lists_and_maps_however_small_they_are() -> None:
    decoder = StreamDecoder(items_max=1000)
    decoder.feed(msgpack.pack([[[]] * 900] * 900))
    tracemalloc.start()
    try:
        with pytest.raises(WireError, match="too many lists"):
            decoder.next()
        assert tracemalloc.get_traced_memory()[1] < 1 << 20
    finally:
        tracemalloc.stop()


def test_lists_and_maps_are_counted_for_each_value() -> None:
    decoder = StreamDecoder(items_max=10)
    for _ in range(100):
        decoder.feed(msgpack.pack([{}] * 10))
        assert decoder.next() == (True, [{}] * 10)


def test_the_limit_of_a_value_includes_the_parts_that_are_already_parsed() -> None:
    decoder = StreamDecoder(10_000, 100)
    text = msgpack.pack(bytes(3000))
    decoder.feed(b"\x9f")
    for _ in range(3):
        decoder.feed(text)
        assert decoder.next() == (False, None)
    with pytest.raises(WireError, match="larger than 10000 bytes"):
        decoder.feed(text)


@pytest.mark.parametrize(
    "value",
    [msgpack.pack([[[]] * 60] * 60), msgpack.pack([[0] * 60] * 60), b"\x91\xd4\x05\x00"],
    ids=["lists", "numbers", "extension"],
)
def test_a_message_has_few_items_and_no_extensions(value: bytes) -> None:
    with pytest.raises(WireError):
        msgpack.unpack_small(value, 64)
    decoder = StreamDecoder(items_max=64)
    decoder.feed(value)
    with pytest.raises(WireError):
        decoder.next()


def test_a_time_in_a_field_of_a_newer_peer_is_accepted() -> None:
    value = b"\x81\xaaAppendedAt\xd6\xff\x00\x00\x00\x07"
    assert msgpack.unpack_small(value, 64) == {b"AppendedAt": 7.0}
