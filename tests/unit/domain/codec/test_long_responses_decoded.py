"""The decoding of long responses from other servers."""

import time

import pytest

from proconsul.domain.base import decode, encode
from proconsul.domain.catalog import types as c
from proconsul.domain.codec.decoding import decode_large
from proconsul.domain.kv import types as kv
from proconsul.util.errors import WireError
from tests.support.durations import assert_brief

ENTRIES = [kv.DirEntry.of(f"{n}\udcff", b"v" * 50, modify_index=n) for n in range(3000)]
NODE = c.Node(node="n", meta={"a": "b"})


@pytest.mark.parametrize(
    "response",
    [
        kv.IndexedDirEntries(entries=ENTRIES, index=5, known_leader=True),
        kv.IndexedDirEntries(entries=[kv.DirEntry.of("a", bytes(100_000))]),
        kv.IndexedKeyList(keys=["k" * 50] * 3000),
        c.IndexedServices(services={f"{n:050}": ["a"] for n in range(3000)}),
        c.IndexedNodeServices(
            node_services=c.NodeServices(
                node=NODE, services={f"{n:050}": c.NodeService(id="a") for n in range(500)}
            )
        ),
        c.IndexedNodes(nodes=None),
    ],
)
def test_a_response_is_the_same_as_without_batches(response: object) -> None:
    data = encode(response)
    assert decode_large(data, type(response)) == decode(data, type(response)) == response


def test_fields_that_a_newer_server_adds_are_skipped() -> None:
    data = encode(
        {"New": ["x" * 100] * 1000, "Entries": [encode_free(entry) for entry in ENTRIES[:9]]}
    )
    assert len(decode_large(data, kv.IndexedDirEntries).entries or ()) == 9


def encode_free(entry: kv.DirEntry) -> dict[str, object]:
    return {"Key": "a", "ModifyIndex": entry.modify_index}


@pytest.mark.parametrize("cut", [1, 1000, 70_000])
def test_a_truncated_response_is_refused(cut: int) -> None:
    data = encode(kv.IndexedKeyList(keys=["k" * 50] * 3000))
    with pytest.raises(WireError):
        decode_large(data[:-cut], kv.IndexedKeyList)


def test_rows_of_another_type_are_refused() -> None:
    data = encode({"Keys": [5] * 70_000})
    with pytest.raises(WireError):
        decode_large(data, kv.IndexedKeyList)


def test_text_that_is_not_utf_8_costs_little_more_than_other_text() -> None:
    """Types were looked at again for every row: one such key made 50,000 rows take ten seconds."""
    data = encode(kv.IndexedDirEntries(entries=ENTRIES))

    def both_ways() -> float:
        began = time.thread_time()
        decode(data, kv.IndexedDirEntries)
        encode(kv.IndexedDirEntries(entries=ENTRIES))
        return time.thread_time() - began

    assert_brief(both_ways, 0.5)
