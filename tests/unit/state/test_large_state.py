"""Scans, config entries and restores in a large state."""

import sys
import time
from collections.abc import Iterator
from typing import Any

import pytest

from proconsul.domain.acl.names import NameScope
from proconsul.domain.base import encode
from proconsul.domain.kv.types import DirEntry, KVSRequest
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.kinds import (
    UPSERT,
    ServiceResolverConfigEntry,
    ServiceResolverRedirect,
)
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.discovery_chain.types import ChainEntries
from proconsul.state import config_graph
from proconsul.state.errors import FsmError
from proconsul.state.fsm import Fsm
from proconsul.util.steps import run_to_completion
from proconsul.wire import msgpack
from tests.support.durations import assert_brief

pytestmark = pytest.mark.ci

KEYS = 100_000


def _chunks() -> Iterator[bytes]:
    chunk = bytearray(msgpack.pack({"LastIndex": KEYS}))
    for number in range(KEYS):
        chunk.append(MessageType.KVS)
        chunk += encode(DirEntry.of(f"k{number:06}", b"x" * 100, modify_index=number + 1))
        if len(chunk) > 256 << 10:
            yield bytes(chunk)
            chunk.clear()
    yield bytes(chunk)


def test_a_list_of_very_many_keys_shows_the_state_of_its_first_step() -> None:
    fsm = Fsm()
    fsm.restore(_chunks())
    names = fsm.store.kv.keys("k")
    beginnings = fsm.store.kv.keys("k", "0")
    next(names)
    for op, key in (("delete", "k090000"), ("set", "k090000-new")):
        request = KVSRequest(op=op, dir_ent=DirEntry.of(key, b""))
        fsm.apply(KEYS + 1, encode_command(MessageType.KVS, request))
    assert run_to_completion(names).value == [f"k{number:06}" for number in range(KEYS)]
    assert run_to_completion(beginnings).value == ["k0"]


def test_a_list_for_a_token_with_hundreds_of_rules_takes_many_steps_and_shows_one_state() -> None:
    fsm = Fsm()
    fsm.restore(_chunks())
    scopes = [NameScope(f"k{number:04}", is_prefix=True) for number in range(0, 1000, 2)]
    expected = [f"k{number:06}" for number in range(KEYS) if number // 100 % 2 == 0]
    names = fsm.store.kv.keys("k", scopes=scopes)
    next(names)
    request = KVSRequest(op="delete", dir_ent=DirEntry.of("k099800", b""))
    fsm.apply(KEYS + 1, encode_command(MessageType.KVS, request))
    assert run_to_completion(names)[:2] == (99_900, expected)
    assert run_to_completion(fsm.store.kv.keys("k", scopes=scopes)).index == KEYS + 1
    assert sum(1 for _ in fsm.store.kv.entries("k", scopes)) > len(scopes) // 10


def test_a_config_entry_is_soon_evaluated_where_thousands_of_services_are_behind_it() -> None:
    """Every server applies it synchronously. Each service took 25 microseconds."""
    fsm = Fsm()
    index = 0

    def write(entry: dict[str, Any]) -> float:
        nonlocal index
        index += 1
        request = ConfigEntryRequest(UPSERT, "dc1", from_map(entry).normalize(), "")
        command = encode_command(MessageType.CONFIG_ENTRY, request)
        began = time.thread_time()
        assert fsm.apply(index, command) is True
        return time.thread_time() - began

    write({"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}})
    for number in range(20):
        splits = [{"Weight": 0.1, "Service": f"{number}-{at}"} for at in range(1000)]
        write({"Kind": "service-splitter", "Name": f"s{number}", "Splits": splits})
    routes = [{"Destination": {"Service": f"s{number}"}} for number in range(20)]
    router = {"Kind": "service-router", "Name": "main", "Routes": routes}
    assert_brief(lambda: write(router), 0.3)  # it takes 0.08 s, and longer beside other tests


def test_a_config_entry_is_soon_evaluated_where_a_long_row_of_redirects_is_behind_it() -> None:
    fsm = Fsm()
    for number in range(10_000):  # straight into the table: each write would follow the whole row
        onward = ServiceResolverRedirect(f"s{number + 1}")
        entry = ServiceResolverConfigEntry(name=f"s{number}", redirect=onward)
        fsm.store.tables.config_entries["service-resolver", entry.name] = entry
    first = from_map({"Kind": "service-resolver", "Name": "s", "Redirect": {"Service": "s0"}})
    request = ConfigEntryRequest(UPSERT, "dc1", first.normalize(), "")
    command = encode_command(MessageType.CONFIG_ENTRY, request)

    def writing() -> float:
        began = time.thread_time()
        assert fsm.apply(1, command) is True
        return time.thread_time() - began

    assert_brief(writing, 0.15)


def test_a_command_with_text_that_is_not_utf8_is_soon_applied() -> None:
    """Every server applies it synchronously. Go's servers accept it, and it took five times as long."""
    fsm = Fsm()
    routes = [
        {"Match": {"HTTP": {"PathExact": f"/{number}"}}, "Destination": {"Service": "main"}}
        for number in range(8000)
    ]
    for entry in (
        {"Kind": "service-defaults", "Name": "main", "Protocol": "http"},
        {"Kind": "service-router", "Name": "main", "Routes": routes, "Meta": {"a": "\udcff"}},
    ):
        request = ConfigEntryRequest(UPSERT, "dc1", from_map(entry), "")
        command = encode_command(MessageType.CONFIG_ENTRY, request)

        def writing(command: bytes = command) -> float:
            began = time.thread_time()
            assert fsm.apply(1, command) is True
            return time.thread_time() - began

        assert_brief(writing, 0.3)  # it takes 0.08 s, and longer beside other tests


def test_config_entries_that_have_nothing_to_do_with_a_change_are_not_looked_at(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    fsm = Fsm()
    index = 0
    looked_at = 0

    def compiled(service: str, entries: ChainEntries) -> tuple[str, str]:
        nonlocal looked_at
        looked_at += 1
        return config_graph_compiled(service, entries)

    def write(name: str, leads_to: str) -> None:
        nonlocal index
        index += 1
        entry = {"Kind": "service-resolver", "Name": name, "Redirect": {"Service": leads_to}}
        request = ConfigEntryRequest(UPSERT, "dc1", from_map(entry).normalize(), "")
        assert fsm.apply(index, encode_command(MessageType.CONFIG_ENTRY, request)) is True

    config_graph_compiled = config_graph.compiled
    for number in range(200):
        write(f"a{number}", f"b{number}")
    monkeypatch.setattr(config_graph, "compiled", compiled)
    write("a7", "b8")
    assert looked_at < 10
    with pytest.raises(AssertionError, match="circular"):
        write("b8", "a7")
    write("a7", "b7")
    write("b8", "a7")


def test_the_error_of_a_damaged_snapshot_keeps_none_of_its_rows() -> None:
    blocks = sys.getallocatedblocks()
    with pytest.raises(FsmError, match="Unrecognized") as raised:
        Fsm().restore([*_chunks(), b"\x7f\x80"])
    assert raised.tb is not None
    assert sys.getallocatedblocks() - blocks < KEYS // 2


def test_a_snapshot_may_be_split_at_any_byte() -> None:
    original = Fsm()
    restored = Fsm()
    for index, key in enumerate(("a", "b" * 300), 1):
        request = KVSRequest(op="set", dir_ent=DirEntry.of(key, b"value"))
        original.apply(index, encode_command(MessageType.KVS, request))
    data = b"".join(original.snapshot())
    restored.restore(data[at : at + 1] for at in range(len(data)))
    assert b"".join(restored.snapshot()) == data
