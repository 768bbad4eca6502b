"""Maps with one long list, whose items may have a long text."""

import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st

from proconsul.util.errors import WireError
from proconsul.wire import msgpack
from proconsul.wire.msgpack_stream import StreamDecoder
from proconsul.wire.raft import ENTRY_BYTES_MAX, RpcType, decode_request

ONE_ENTRY = b"\x81\xa7Entries\x91"


def new_decoder() -> StreamDecoder:
    return StreamDecoder(items_max=4, text_bytes_max=2 << 20, long_items_max=100)


def decoded(data: bytes, chunk_bytes: int) -> list[object]:
    decoder = new_decoder()
    values = []
    for at in range(0, len(data), chunk_bytes):
        decoder.feed(data[at : at + chunk_bytes])
        while decoder.buffered and (result := decoder.next_map(b"Entries"))[0]:
            values.append(result[1])
    return values


@pytest.mark.parametrize("entries", [None, [], [{b"Index": 1}] * 100, [{b"Data": b"x" * 40}] * 3])
def test_a_map_with_its_long_list_may_arrive_byte_by_byte(entries: object) -> None:
    value = {b"A": [1], b"Entries": entries, b"Term": 300}
    assert decoded(msgpack.pack(value) * 2, 1) == [value, value]


@pytest.mark.ci
@given(
    sizes=st.lists(st.sampled_from([None, 0, 31, 32, 65_535, 65_536, 1 << 20]), max_size=4),
    chunk_bytes=st.integers(500, 60_000),
    is_text_first=st.booleans(),
)
def test_strings_of_all_lengths_are_decoded_wherever_the_chunks_end(
    sizes: list[int | None], chunk_bytes: int, is_text_first: bool
) -> None:
    texts = [None if size is None else (b"0123456789" * size)[:size] for size in sizes]
    entries = [
        {b"Data": t, b"Term": 7} if is_text_first else {b"Term": 7, b"Data": t} for t in texts
    ]
    value = {b"Entries": entries, b"Term": 7}
    assert decoded(msgpack.pack(value) * 2, chunk_bytes) == [value, value]


@pytest.mark.parametrize(
    "start",
    [
        b"\xa7Entries\xdc\x00\x65",
        b"\xa7Entries\x91\x81\xa1A\x95",
        b"\xa7Entries\x91\x82\xa4Data\xc0\xa1A\x95",
        b"\xa1A\x95",
    ],
)
def test_no_other_list_may_be_announced_as_long(start: bytes) -> None:
    with pytest.raises(WireError):
        decoded(b"\x81" + start, 100)


def test_a_string_above_the_limit_is_refused_before_its_end() -> None:
    with pytest.raises(WireError, match="too long"):
        decoded(ONE_ENTRY + b"\x81\xa4Data\xdb\x01\0\0\0" + bytes(3 << 20), 10_000)


def test_only_the_data_of_a_raft_entry_may_be_long() -> None:
    decode_request(RpcType.APPEND_ENTRIES, {b"Entries": [{b"Data": bytes(ENTRY_BYTES_MAX)}]})
    for fields in (
        {b"Leader": bytes(600_000)},
        {b"Entries": [{b"Extensions": bytes(600_000)}]},
        {b"Entries": [{b"Data": bytes(ENTRY_BYTES_MAX + 1)}]},
    ):
        with pytest.raises(WireError, match="too long"):
            decode_request(RpcType.APPEND_ENTRIES, fields)


def test_the_buffer_of_a_long_string_is_freed_when_its_map_ends() -> None:
    decoder = new_decoder()
    data = msgpack.pack({b"Entries": [{b"Data": bytes(1 << 20)}]})
    tracemalloc.start()
    try:
        decoder.feed(data + b"rest")
        assert decoder.next_map(b"Entries")[0]
        assert tracemalloc.get_traced_memory()[0] < 100_000
    finally:
        tracemalloc.stop()
    assert decoder.next_raw(10) == b"rest"


@pytest.mark.parametrize("head", [b"\xd9\x01", b"\xc4\x01", b"\xc5\0\x01", b"\xc6\0\0\0\x01"])
def test_the_text_may_have_the_types_of_newer_msgpack(head: bytes) -> None:
    assert decoded(ONE_ENTRY + b"\x81\xa4Data" + head + b"x", 1) == [
        {b"Entries": [{b"Data": b"x"}]}
    ]


def test_a_text_that_arrives_two_bytes_at_a_time_needs_at_most_twice_its_length() -> None:
    decoder = new_decoder()
    decoder.feed(ONE_ENTRY + b"\x81\xa4Data\xdb\x00\x10\x00\x00")
    tracemalloc.start()
    try:
        for _ in range(20_000):
            decoder.feed(b"ab")
            assert decoder.next_map(b"Entries") == (False, None)
        assert tracemalloc.get_traced_memory()[0] < 90_000
    finally:
        tracemalloc.stop()
