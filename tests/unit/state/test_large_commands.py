"""A small command that changes thousands of rows is atomic, and its cost is linear."""

from collections.abc import Callable
from itertools import chain
from typing import Any
from unittest.mock import Mock

import pytest

from proconsul.domain.log.messages import MessageType
from proconsul.state import restore, sessions
from proconsul.state.fsm import Fsm
from proconsul.state.keys import uuid_key
from proconsul.util.steps import run_to_completion
from proconsul.wire import msgpack
from tests.support.state_support import World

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


def _locks(world: World) -> None:
    _session(world, "owner", LockDelay=10**9)
    _write(
        world, lambda n: {"KV": {"Verb": "lock", "DirEnt": {"Key": f"k/{n}", "Session": "owner"}}}
    )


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
_TREE = {"Verb": "delete-tree", "DirEnt": {"Key": "k/"}}


def _snapshot(fsm: Fsm) -> list[bytes]:
    """Returns the records sorted, because a rollback may change their order."""
    return sorted(chain.from_iterable(restore.split_records(fsm.snapshot())))


def test_a_long_transaction_that_fails_leaves_everything_as_it_was(world: World) -> None:
    _locks(world)
    before = _snapshot(world.fsm)
    outcome = world.apply(
        MessageType.TXN, Ops=[{"KV": _TREE}, {"KV": {"Verb": "get", "DirEnt": {"Key": "k/1"}}}]
    )
    assert [error.op_index for error in outcome.errors] == [1]
    assert _snapshot(world.fsm) == before
    assert len(world.fsm.store.tables.session_keys["owner"]) == ROWS


def test_a_query_that_begins_before_a_command_ends_with_the_rows_from_before(
    world: World,
) -> None:
    _instances(world)
    query = world.fsm.store.catalog.service_dump("")
    next(query)
    world.apply(MessageType.DEREGISTER, Node="large")
    response = run_to_completion(query)
    woken: list[bool] = []
    response.watch.add(lambda: woken.append(True))
    assert (len(response.value), woken) == (ROWS, [True])


def test_all_locks_are_delayed_before_a_watcher_is_woken(world: World) -> None:
    _locks(world)
    store = world.fsm.store
    delayed: list[str] = []

    version = store.version

    def delay(keys: list[str], _delay_ns: int) -> None:
        assert store.version == version
        delayed.extend(keys)

    store.on_lock_delay = delay
    world.fsm.apply(9, _END_OF_OWNER)
    assert len(delayed) == ROWS


def test_a_command_that_destroys_many_sessions_scans_the_queries_once(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in map(str, range(200)):
        world.apply(MessageType.REGISTER, Check=_disk("passing") | {"CheckID": name}, **NODE)
        _session(world, name, NodeChecks=[name])
        world.apply(MessageType.PREPARED_QUERY, Op="create", Query={"ID": name, "Session": name})
    assert len(world.fsm.store.queries.all().value) == 200
    monkeypatch.setattr(sessions, "uuid_key", lookup := Mock(wraps=uuid_key))
    world.apply(MessageType.DEREGISTER, Node="large")
    assert not world.fsm.store.queries.all().value
    assert lookup.call_count < 5 * 200


def test_an_instance_is_deleted_with_the_checks_that_its_transaction_gave_it(world: World) -> None:
    def service(verb: str, name: str) -> dict[str, Any]:
        return {
            "Service": {"Verb": verb, "Node": "large", "Service": {"ID": name, "Service": name}}
        }

    def check(name: str, owner: str) -> dict[str, Any]:
        row = {"Node": "large", "CheckID": name, "ServiceID": owner}
        return {"Check": {"Verb": "set", "Check": row}}

    ops = [*(service("set", name) for name in "abc"), check("moved", "b"), service("delete", "a")]
    ops += [check("moved", "c"), check("added", "B"), service("delete", "b")]
    assert not world.apply(MessageType.TXN, Ops=ops).errors
    assert set(world.fsm.store.tables.checks["large"]) == {"disk", "moved"}
