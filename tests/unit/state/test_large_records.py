"""A snapshot restores every row that the state can hold, however large it is."""

from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from proconsul.domain.acl.types import ACLToken
from proconsul.domain.codec.unknown_fields import decode_whole
from proconsul.domain.log.messages import MessageType
from proconsul.state.fsm import Fsm

HEADER = b"\x80"
NODE = {"Node": "n", "Address": "10.0.0.1"}


def packed(value: object) -> bytes:
    return bytes(msgpack.packb(value, use_bin_type=False))


def record(type_: MessageType, value: object) -> bytes:
    return bytes((type_,)) + packed(value)


def entry(kind: str, **fields: object) -> bytes:
    struct = {"Kind": kind, "Name": "global", **fields}
    return record(MessageType.CONFIG_ENTRY, packed(kind) + packed({"Entry": struct}))


def service(**fields: object) -> bytes:
    return record(MessageType.REGISTER, NODE | {"Service": {"ID": "s", "Service": "s", **fields}})


def nested(levels: int) -> Any:
    value: Any = [0] * 5000
    for _ in range(levels):
        value = [value]
    return value


LARGE = {
    "9,000 tags": lambda: service(Tags=[f"tag-{n}" for n in range(9000)]),
    "300,000 tags": lambda: service(Tags=["t"] * 300_000),
    "a long name": lambda: service(Service="Σ" * 140_000),
    "deeply nested settings": lambda: entry("proxy-defaults", Config={"a": nested(130)}),
    "a value of 70 MiB": lambda: record(MessageType.KVS, {"Key": "k", "Value": bytes(70 << 20)}),
    "rules that are not UTF-8": lambda: record(
        MessageType.ACL_POLICY_SET, {"ID": "p", "Rules": b"\xff" * (3 << 20)}
    ),
    "numbers as keys in settings": lambda: entry("proxy-defaults", Config={"a": {1: 2}, "b": "x" * 5000}),
    "chunks of two commands": lambda: record(
        MessageType.CHUNKING_STATE, {"ChunkMap": {1: [{"Data": bytes(1 << 19)}, None], 2: [None, {}]}}
    ),
}  # fmt: skip


@pytest.mark.ci
@pytest.mark.parametrize("name", LARGE)
def test_a_large_row_of_consul_is_accepted_and_saved_again(name: str) -> None:
    data = HEADER + LARGE[name]()
    fsm = Fsm()
    fsm.restore([data])
    saved = b"".join(fsm.snapshot())
    assert len(saved) >= len(data)
    Fsm().restore([saved])


@pytest.mark.ci
@given(st.binary(max_size=8), st.integers(0, 8))
def test_a_large_record_is_decoded_like_a_small_one(text: bytes, shift: int) -> None:
    links = [{"ID": "p"}] * 600 + [{"ID": text, "Scope": text}]
    description = b"x" * shift + (text + "€".encode()) * 12_000
    data = packed({"Description": description, "Policies": links, "Later": {"a": [text]}})
    token, unknown = decode_whole(data, ACLToken)
    assert (token, unknown) == decode_whole(data, ACLToken)
    assert unknown[b"Policies"][-1] == {b"Scope": text}


def test_keys_whose_hashes_a_sender_can_choose_are_left_out() -> None:
    later = {
        "times": {msgpack.Timestamp(1): 1, 2: 2},
        "long": dict.fromkeys(["a", *range(2000)], 1),
    }
    _, unknown = decode_whole(packed({"Later": later}), ACLToken)
    assert unknown == {b"Later": {b"times": {2: 2}, b"long": {b"a": 1}}}


@pytest.mark.parametrize("extension", [msgpack.ExtType(5, b"x"), msgpack.Timestamp(5)])
@pytest.mark.parametrize("padding", [0, 5000])
def test_settings_with_an_extension_can_be_saved_again(extension: object, padding: int) -> None:
    fsm = Fsm()
    settings = {"a": extension, "b": "x" * padding, "c": b"\xff"}
    fsm.restore([HEADER + entry("proxy-defaults", Config=settings)])
    assert packed(extension) in b"".join(fsm.snapshot())


@pytest.mark.parametrize("levels", [150, 970, 991, 995, 1100, 9000])
@pytest.mark.parametrize("in_snapshot", [False, True])
def test_settings_of_any_depth_from_consul_are_applied_saved_and_restored(
    levels: int, in_snapshot: bool
) -> None:
    def deep(data: bytes) -> bytes:
        return data.replace(packed("DEEP"), b"\x81\xa1a" * levels + b"\x01")

    config = {"deep": "DEEP", "kept": 1}
    defaults = deep(packed({"Kind": "proxy-defaults", "Name": "global", "Config": config}))
    rows = [
        deep(service(Tags=[b"\xff"], Proxy={"Config": config})),
        record(
            MessageType.CONFIG_ENTRY,
            packed("proxy-defaults") + packed({"Op": "upsert", "Entry": defaults}),
        ),
    ]
    fsm = Fsm()
    if in_snapshot:
        fsm.restore([HEADER, rows[0][:99], rows[0][99:], rows[1]])
    else:
        assert [fsm.apply(index, row) for index, row in enumerate(rows, 1)] == [None, True]
    fsm.restore(list(fsm.snapshot()))
    saved = b"".join(fsm.snapshot())
    assert saved.count(b"kept") == 2
    assert (b"nested too deeply" in saved) is (levels > 200)
