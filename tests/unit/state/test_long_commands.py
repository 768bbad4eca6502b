"""A small command that changes thousands of rows is applied in many steps, and stays atomic."""

from __future__ import annotations

from collections.abc import Callable
from itertools import chain
from typing import Any

import pytest
from state_support import World

from proconsul.domain.messages import MessageType
from proconsul.state import restore
from proconsul.state.fsm import Fsm
from proconsul.state.transaction import CHANGES_PER_STEP
from proconsul.util.steps import Steps, run_to_completion
from proconsul.wire import msgpack

ROWS = 4000
NODE = {"Node": "large", "Address": "10.0.0.1"}
NODE_ID = "11111111-1111-1111-1111-111111111111"


def _write(world: World, operation: Callable[[int], dict[str, Any]]) -> None:
    outcome = world.apply(MessageType.TXN, Ops=[operation(number) for number in range(ROWS)])
    assert not outcome.errors


def _session(world: World, session_id: str, **fields: object) -> None:
    session = {"ID": session_id, "Node": "large", "NodeChecks": ["disk"], **fields}
    assert world.apply(MessageType.SESSION, Op="create", Session=session) == session_id


def _instances(world: World) -> None:
    _write(
        world,
        lambda n: {
            "Service": {
                "Verb": "set",
                "Node": "large",
                "Service": {"ID": f"{n}", "Service": f"{n}"},
            }
        },
    )


def _sessions(world: World) -> None:
    for number in range(ROWS):
        _session(world, f"{number}")


def _locks(world: World) -> None:
    _session(world, "owner", LockDelay=10**9)
    _write(
        world, lambda n: {"KV": {"Verb": "lock", "DirEnt": {"Key": f"k/{n}", "Session": "owner"}}}
    )


def _tombstones(world: World) -> None:
    for verb in ("set", "delete"):
        _write(world, lambda n, verb=verb: {"KV": {"Verb": verb, "DirEnt": {"Key": f"k/{n}"}}})


def _command(type_: MessageType, **request: object) -> bytes:
    return bytes((type_,)) + msgpack.pack(request)


def _disk(status: str) -> dict[str, str]:
    return {"Node": "large", "CheckID": "disk", "Status": status}


@pytest.fixture
def world() -> World:
    world = World()
    world.apply(MessageType.REGISTER, ID=NODE_ID, Check=_disk("passing"), **NODE)
    return world


_END_OF_OWNER = _command(MessageType.SESSION, Op="destroy", Session={"ID": "owner"})
_DISK_FAILS = _command(MessageType.REGISTER, SkipNodeUpdate=True, Check=_disk("critical"), **NODE)
_TREE = {"Verb": "delete-tree", "DirEnt": {"Key": "k/"}}
LONG: dict[str, tuple[Callable[[World], None], bytes]] = {
    "a node is deleted": (_instances, _command(MessageType.DEREGISTER, Node="large")),
    "a node is renamed": (
        _instances,
        _command(MessageType.REGISTER, ID=NODE_ID, Node="new", Address="10.0.0.1"),
    ),
    "a check concerns all services": (_instances, _DISK_FAILS),
    "a check ends all sessions": (_sessions, _DISK_FAILS),
    "a session ends with its locks": (_locks, _END_OF_OWNER),
    "locked keys are deleted": (_locks, _command(MessageType.TXN, Ops=[{"KV": _TREE}])),
    "tombstones are reaped": (_tombstones, _command(MessageType.TOMBSTONE, Op="reap", ReapIndex=9)),
}


def _snapshot(fsm: Fsm) -> list[bytes]:
    """Returns the records sorted, because a rollback may change their order."""
    return sorted(chain.from_iterable(restore.split_records(fsm.snapshot())))


@pytest.mark.parametrize("name", LONG)
def test_a_long_command_has_many_steps_and_wakes_nobody_before_its_end(
    world: World, name: str
) -> None:
    fill, command = LONG[name]
    fill(world)
    before, version, count = _snapshot(world.fsm), world.fsm.store.version, 0
    for count, _ in enumerate(world.fsm.apply_steps(ROWS * 2, command), start=1):
        assert world.fsm.store.version == version
        if count % 16 == 0:
            assert _snapshot(world.fsm) == before
    assert count >= ROWS // CHANGES_PER_STEP
    assert _snapshot(world.fsm) != before


def test_a_long_transaction_that_fails_leaves_everything_as_it_was(world: World) -> None:
    _locks(world)
    before = _snapshot(world.fsm)
    outcome = world.apply(
        MessageType.TXN, Ops=[{"KV": _TREE}, {"KV": {"Verb": "get", "DirEnt": {"Key": "k/1"}}}]
    )
    assert [error.op_index for error in outcome.errors] == [1]
    assert _snapshot(world.fsm) == before
    assert len(world.fsm.store.tables.session_keys["owner"]) == ROWS


def test_a_query_that_begins_during_a_long_command_ends_with_the_rows_from_before(
    world: World,
) -> None:
    _instances(world)
    deleting = world.fsm.apply_steps(9, _command(MessageType.DEREGISTER, Node="large"))
    for _ in range(20):
        next(deleting)
    query = world.fsm.store.catalog.service_dump("")
    next(query)
    run_to_completion(deleting)
    answer, woken = run_to_completion(query), list[bool]()
    answer.watch.add(lambda: woken.append(True))
    assert (len(answer.value), woken) == (ROWS, [True])


def test_all_locks_are_delayed_before_a_reader_sees_that_they_are_free(world: World) -> None:
    _locks(world)
    store, delayed = world.fsm.store, list[str]()

    def delay(keys: list[str], _delay_ns: int) -> None:
        assert store.sessions.get("owner").value is not None
        delayed.extend(keys)

    store.on_lock_delay = delay
    world.fsm.apply(9, _END_OF_OWNER)
    assert len(delayed) == ROWS


def test_a_tree_is_deleted_at_once_and_freed_in_steps(world: World) -> None:
    _write(world, lambda n: {"KV": {"Verb": "set", "DirEnt": {"Key": f"k/{n}"}}})
    later: list[Steps[None]] = []
    world.fsm.store.wake_by(later.append)
    command = _command(MessageType.KVS, Op="delete-tree", DirEnt={"Key": "k/"})
    assert not list(world.fsm.apply_steps(9, command))
    assert not world.fsm.store.tables.kvs
    assert sum(len(list(steps)) for steps in later) >= ROWS // 512
