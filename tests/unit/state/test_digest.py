"""The digest sees every row, and nothing of how a replica came by it."""

import json
from collections.abc import Iterator
from copy import replace
from hashlib import sha256
from typing import Any

import pytest
from msgspec.structs import asdict

from proconsul.domain.base import raw_bytes
from proconsul.domain.kv.types import DirEntry
from proconsul.domain.log.messages import MessageType
from proconsul.state.digest import DIGEST_VERSION, PLAIN_TABLES, Digests, digest
from proconsul.state.fsm import Fsm
from proconsul.state.tables import Tables
from proconsul.util.steps import run_to_completion
from tests.golden.current_log import test_replayed_log as current
from tests.golden.kept import test_kept_golden as peered
from tests.golden.raft import test_log_golden as old
from tests.support.digest_support import digests, restored, without_derived_rows
from tests.support.kept_records import replayed
from tests.support.state_support import World

HASHED = {
    *PLAIN_TABLES, "nodes", "node_keys", "services", "checks", "coordinates", "kvs", "tombstones", "rows",
    "imported", "kept", "index",
}  # fmt: skip
LEFT_OUT = {
    "_is_imported", "node_ids", "node_spellings", "service_names", "service_tags", "service_addresses",
    "service_kinds", "connect_names", "check_services", "instances", "node_snapshots", "locks",
    "session_keys", "node_sessions", "check_sessions", "config_references", "intention_rows",
    "intention_sources", "ranked_intentions", "gateway_services", "gateway_names", "former_owners", "names",
    "intention_ids", "intention_sites", "alike_instances",
    "unknown", "needed", "shared_prefixes", "session_checks", "node_meta", "service_upstreams",
    "check_states", "linked_tokens", "config_kinds", "peering_ids",
}  # fmt: skip


def test_each_table_is_hashed_or_left_out_on_purpose() -> None:
    assert vars(Tables()).keys() == HASHED | LEFT_OUT


def test_consuls_log_and_consuls_snapshot_give_the_same_digests() -> None:
    assert digests(old._apply()[0]) == digests(restored(old.STATES["after"]))
    for index, state in peered.STATES:
        assert digests(replayed(peered.LOG, index)) == digests(restored(state))
    continued = restored(peered.STATES[0][1])
    for entry in map(peered.decode_entry, peered.LOG):
        if not entry.type and peered.STATES[0][0] < entry.index <= peered.STATES[1][0]:
            continued.apply(entry.index, entry.data, entry.extensions, entry.term)
    assert digests(continued) == digests(restored(peered.STATES[1][1]))


def test_other_digests_for_the_same_log_need_another_version() -> None:
    fsm = Fsm()
    for index, command in current.LOG:
        fsm.apply(index, command)
    assert digests(fsm) == digests(restored(current.STATE))
    both = json.dumps([digests(fsm), digests(old._apply()[0])], sort_keys=True)
    assert (DIGEST_VERSION, sha256(both.encode()).hexdigest()[:16]) == (3, "fee85c8045e6b9f3")


def _groups(t: Tables) -> Iterator[dict[Any, Any]]:
    yield from (getattr(t, name) for name in (*PLAIN_TABLES, "nodes"))
    yield from t.rows.values()
    for table in (t.services, t.checks, t.coordinates):
        yield from list(table.values())[:1]
    for catalog in t.imported.values():
        yield from _groups(catalog)


@pytest.mark.parametrize("state", [old.STATES["after"], peered.STATES[0][1]], ids=["1.8", "1.16"])
def test_a_changed_row_of_any_table_changes_a_digest_but_their_order_does_not(state: bytes) -> None:
    fsm = restored(state)
    expected = digests(fsm)
    for rows in filter(None, _groups(fsm.store.tables)):
        key = next(iter(rows))
        row = rows.pop(key)
        name, value = next(item for item in asdict(row).items() if isinstance(item[1], str | int))
        rows[key] = replace(row, **{name: value + ("x" if isinstance(value, str) else 1)})
        assert digests(fsm) != expected, row
        rows[key] = row
    assert digests(fsm) == expected


@pytest.mark.parametrize("field", DirEntry.__struct_fields__)
def test_each_field_of_a_key_counts(field: str) -> None:
    fsm = Fsm()
    row = DirEntry.of("k", b"v")
    fsm.store.tables.kvs.put("k", row)
    before = digests(fsm)
    value = {"key": "l", "session": "s", "raw_value": raw_bytes(b"w")}.get(field, 1)
    fsm.store.tables.kvs.put("k", replace(row, **{field: value}))
    assert digests(fsm)["kvs"] != before["kvs"]


def test_the_order_of_a_map_does_not_count() -> None:
    first = World()
    second = World()
    first.apply(MessageType.REGISTER, Node="n", NodeMeta={"a": "1", "b": "2"})
    second.apply(MessageType.REGISTER, Node="n", NodeMeta={"b": "2", "a": "1"})
    assert digests(first.fsm) == digests(second.fsm)


def test_nil_in_a_list_of_a_sidecar_equals_the_zero_that_go_reads() -> None:
    def digests_with(tags: list[str | None]) -> Digests:
        gateway = {"Service": {"Connect": {"SidecarService": {"Tags": tags}}}}
        state = {"Datacenter": "dc2", "MeshGateways": [gateway]}
        world = World()
        world.apply(MessageType.FEDERATION_STATE, Op="upsert", State=state)
        return digests(world.fsm)

    assert digests_with([None, "a"]) == digests_with(["", "a"]) != digests_with(["a"])


def test_writes_after_the_checkpoint_do_not_show() -> None:
    fsm = Fsm()
    half = len(current.LOG) // 2
    for index, command in current.LOG[:half]:
        fsm.apply(index, command)
    expected = digests(fsm)
    steps = digest(fsm.store.tables, b"key")
    for index, command in current.LOG[half:]:
        fsm.apply(index, command)
    assert run_to_completion(steps) == expected != digests(fsm)


def test_digests_under_another_key_have_nothing_in_common() -> None:
    assert set(digests(Fsm(), b"a").values()).isdisjoint(digests(Fsm(), b"b").values())


def test_a_restart_between_new_tags_and_the_next_write_of_a_check_changes_nothing() -> None:
    world = World()
    service = {"ID": "web", "Service": "web"}
    check = {"Node": "n", "CheckID": "c", "ServiceID": "web"}
    world.apply(MessageType.REGISTER, Node="n", Service=service, Check=check)
    world.apply(MessageType.REGISTER, Node="n", Service=service | {"Tags": ["new"]})
    snapshot = b"".join(world.fsm.snapshot())
    replicas = world.fsm, restored(snapshot), restored(without_derived_rows(snapshot))
    for fsm in replicas:
        world.fsm = fsm
        world.index = 2
        world.apply(MessageType.REGISTER, Node="n", Check=check)
        assert digests(fsm) == digests(replicas[0])
    assert [fsm.store.tables.checks["n"]["c"].modify_index for fsm in replicas] == [3, 3, 1]
