"""Maps with one long list, whose items may have a long text."""

from __future__ import annotations

import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st

from proconsul.util.errors import WireError
from proconsul.wire import msgpack
from proconsul.wire.msgpack_long import LongList
from proconsul.wire.msgpack_stream import StreamDecoder

ENTRIES = LongList(b"Entries", 100, b"Data", 1 << 20)
ONE_ENTRY = b"\x81\xa7Entries\x91"


def new_decoder() -> StreamDecoder:
    return StreamDecoder(items_max=4, text_bytes_max=128 << 10, long_list=ENTRIES)


def decoded(data: bytes, chunk_bytes: int) -> list[object]:
    decoder, values = new_decoder(), []
    for at in range(0, len(data), chunk_bytes):
        decoder.feed(data[at : at + chunk_bytes])
        while decoder.buffered and (result := decoder.next_map())[0]:
            values.append(result[1])
    return values


@pytest.mark.parametrize("entries", [None, [], [{b"Index": 1}] * 100, [{b"Data": b"x" * 40}] * 3])
def test_a_map_with_its_long_list_may_arrive_byte_by_byte(entries: object) -> None:
    value = {b"A": [1], b"Entries": entries, b"Term": 300}
    assert decoded(msgpack.pack(value) * 2, 1) == [value, value]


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


def test_a_text_above_the_limit_is_refused_when_it_is_announced() -> None:
    with pytest.raises(WireError, match="a text of 1048577 bytes is too long"):
        decoded(ONE_ENTRY + b"\x81\xa4Data\xdb\x00\x10\x00\x01", 100)


@pytest.mark.parametrize(
    "value", [{b"Leader": bytes(200_000)}, {b"Entries": [{b"Extensions": bytes(200_000)}]}]
)
def test_no_other_text_may_be_long(value: object) -> None:
    with pytest.raises(WireError, match="too long"):
        decoded(msgpack.pack(value), 10_000)


@pytest.mark.parametrize("head", [b"\xd9\x01", b"\xc4\x01", b"\xc5\0\x01", b"\xc6\0\0\0\x01"])
def test_the_text_may_have_the_types_of_newer_msgpack(head: bytes) -> None:
    assert decoded(ONE_ENTRY + b"\x81\xa4Data" + head + b"x", 1) == [
        {b"Entries": [{b"Data": b"x"}]}
    ]


def test_an_item_that_is_read_field_by_field_has_few_fields_and_each_once() -> None:
    with pytest.raises(WireError, match="the field b'Data' appears twice"):
        decoded(ONE_ENTRY + b"\xde\0\x02" + b"\xa4Data\xc0" * 2, 100)
    with pytest.raises(WireError, match="a map has 9 fields"):
        decoded(ONE_ENTRY + b"\x89" + b"\0\0" * 9, 100)


def test_a_text_that_arrives_two_bytes_at_a_time_needs_no_more_memory_than_its_length() -> None:
    decoder = new_decoder()
    decoder.feed(ONE_ENTRY + b"\x81\xa4Data\xdb\x00\x10\x00\x00")
    tracemalloc.start()
    try:
        for _ in range(20_000):
            decoder.feed(b"ab")
            assert decoder.next_map() == (False, None)
        assert tracemalloc.get_traced_memory()[0] < 60_000
    finally:
        tracemalloc.stop()
