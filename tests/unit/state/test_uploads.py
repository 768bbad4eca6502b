"""Uploaded snapshots with large records: what is refused, and what is restored without loss."""

from __future__ import annotations

from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from proconsul.domain import decode_steps
from proconsul.domain.acl.types import ACLToken
from proconsul.domain.bounds import excess_in_checks
from proconsul.domain.catalog import HealthCheck
from proconsul.domain.messages import MessageType
from proconsul.domain.unknown_fields import decode_whole, decode_whole_record
from proconsul.state.errors import FsmError
from proconsul.state.fsm import Fsm
from proconsul.state.uploads import check_upload
from proconsul.util.steps import finished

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


OVERSIZED = {
    "ACL_TOKEN_SET .* 65537 items": lambda: record(MessageType.ACL_TOKEN_SET, {"Later": [{}] * 65_537}),
    "CONFIG_ENTRY .* items and fields in all": lambda: entry("service-intentions", Sources=[{}] * 60_000),
    "INTENTION .* SourceName: a text": lambda: record(MessageType.INTENTION, {"SourceName": "Σ" * 140_000}),
    "KVS .* 250000 items in all": lambda: record(MessageType.KVS, {"Later": [[0] * 100] * 2500}),
    "REGISTER .* Tags: a list or map of 8193": lambda: service(Tags=["t"] * 8193),
    "REGISTER .* Service: a text": lambda: service(Service="Σ" * 140_000),
    "ACL_POLICY_SET .* Name: 270000": lambda: record(MessageType.ACL_POLICY_SET, {"Name": "n" * 270_000}),
    "ACL_POLICY_SET .* Rules: a text": lambda: record(MessageType.ACL_POLICY_SET, {"Rules": bytes(5 << 20)}),
    "CONNECT_CA .* at most 10485760": lambda: record(MessageType.CONNECT_CA, {"NotAfter": bytes(11 << 20)}),
    "CONFIG_ENTRY .* nested too deeply": lambda: entry("proxy-defaults", Config={"a": nested(130)}),
    "CONFIG_ENTRY .* must be texts": lambda: entry("proxy-defaults", Config={"": dict.fromkeys(range(5000))}),
    "CONFIG_ENTRY .* more than 32768": lambda: entry(
        "ingress-gateway", Listeners=[{"Services": [{}] * 8000}] * 5
    ),
}  # fmt: skip


@pytest.mark.parametrize("problem", OVERSIZED)
def test_an_oversized_record_is_refused_and_named(problem: str) -> None:
    with pytest.raises(FsmError, match=f"record 2 of type {problem}.* save it again"):
        finished(check_upload([HEADER + service() + OVERSIZED[problem]()]))


LARGE = {
    "more tags than a request may have": lambda: service(Tags=[f"tag-{n}" for n in range(8000)]),
    "a value of 12 MiB": lambda: record(MessageType.KVS, {"Key": "k", "Value": bytes(12 << 20)}),
    "rules that are not UTF-8": lambda: record(
        MessageType.ACL_POLICY_SET, {"ID": "p", "Rules": b"\xff" * (3 << 20)}
    ),
    "numbers as keys in settings": lambda: entry("proxy-defaults", Config={"a": {1: 2}, "b": "x" * 5000}),
    "chunks of two commands": lambda: record(
        MessageType.CHUNKING_STATE, {"ChunkMap": {1: [{"Data": bytes(1 << 19)}, None], 2: [None, {}]}}
    ),
}  # fmt: skip


@pytest.mark.parametrize("name", LARGE)
def test_a_large_row_of_consul_is_accepted_and_saved_again(name: str) -> None:
    data, fsm = HEADER + LARGE[name](), Fsm()
    finished(check_upload([data]))
    fsm.restore([data])
    saved = b"".join(fsm.snapshot())
    assert len(saved) >= len(data)
    finished(check_upload([saved]))


def test_a_server_reads_its_own_snapshot_whatever_the_limits_for_uploads_are() -> None:
    fsm = Fsm()
    fsm.restore([HEADER + entry("proxy-defaults", Config={"a": nested(130)})])
    assert fsm.store.tables.config_entries


def test_the_kinds_of_entries_are_reported() -> None:
    data = HEADER + entry("service-intentions") + entry("of-a-later-version")
    assert finished(check_upload([data])) == {"service-intentions"}


@pytest.mark.parametrize(
    "large",
    [
        record(MessageType.ACL_TOKEN_SET, {"SecretID": "s", "Policies": [{}] * 50_000}),
        entry("service-intentions", Sources=[{}] * 50_000),
        record(MessageType.CHUNKING_STATE, {"ChunkMap": {op: [{}] * 4096 for op in range(13)}}),
    ],
    ids=["a token", "a config entry", "chunks"],
)
def test_a_large_record_is_decoded_in_pieces(large: bytes) -> None:
    steps = sum(1 for _ in Fsm().restore_steps([HEADER + large]))
    assert steps >= len(large) // decode_steps.RECORD_PIECE_BYTES


@given(st.binary(max_size=8), st.integers(0, 8))
def test_a_large_record_is_decoded_like_a_small_one(text: bytes, shift: int) -> None:
    links = [{"ID": "p"}] * 600 + [{"ID": text, "Scope": text}]
    description = b"x" * shift + (text + "€".encode()) * 12_000
    data = packed({"Description": description, "Policies": links, "Later": {"a": [text]}})
    token, unknown = finished(decode_whole_record(data, ACLToken))
    assert (token, unknown) == decode_whole(data, ACLToken)
    assert unknown[b"Policies"][-1] == {b"Scope": text}


def test_keys_whose_hashes_a_sender_can_choose_are_left_out() -> None:
    later = {
        "times": {msgpack.Timestamp(1): 1, 2: 2},
        "long": dict.fromkeys(["a", *range(2000)], 1),
    }
    _, unknown = finished(decode_whole_record(packed({"Later": later}), ACLToken))
    assert unknown == {b"Later": {b"times": {2: 2}, b"long": {b"a": 1}}}


@pytest.mark.parametrize("extension", [msgpack.ExtType(5, b"x"), msgpack.Timestamp(5)])
@pytest.mark.parametrize("padding", [0, 5000])
def test_settings_with_an_extension_can_be_saved_again(extension: object, padding: int) -> None:
    fsm = Fsm()
    settings = {"a": extension, "b": "x" * padding, "c": b"\xff"}
    fsm.restore([HEADER + entry("proxy-defaults", Config=settings)])
    assert packed(extension) in b"".join(fsm.snapshot())


def test_no_request_can_store_a_service_name_that_an_upload_may_not_have() -> None:
    problem = excess_in_checks([HealthCheck(check_id="c", service_name="Σ" * 1025)])
    assert problem == "ServiceName: 1025 characters are too many, at most 1024 are allowed"
