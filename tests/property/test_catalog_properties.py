"""What is quick for many rows does the same as what is done for each."""

from collections.abc import Callable
from copy import replace
from functools import partial
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from proconsul.domain.catalog.types import (
    ConnectProxyConfig,
    HealthCheck,
    Node,
    NodeService,
    ServiceAddress,
    ServiceConnect,
)
from proconsul.domain.kv.session import Session
from proconsul.domain.kv.types import DirEntry
from proconsul.state import kv, sessions
from proconsul.state.catalog.checks import delete_check, ensure_check
from proconsul.state.catalog.nodes import delete_node, ensure_node
from proconsul.state.catalog.services import delete_services, ensure_service
from proconsul.state.sorted_rows import SortedRows
from proconsul.state.store import Store
from proconsul.state.tables import EXTINCTION, Tables
from proconsul.state.transaction import Transaction
from proconsul.util.steps import run_to_completion

_SETTINGS = settings(max_examples=150, deadline=None)

_services = st.builds(
    NodeService,
    id=st.sampled_from(["1", "2", "3", "A"]),
    service=st.sampled_from(["web", "Web", "db"]),
    kind=st.sampled_from(["", "", "connect-proxy", "mesh-gateway"]),
    proxy=st.builds(ConnectProxyConfig, destination_service_name=st.sampled_from(["web", "db"])),
    connect=st.builds(ServiceConnect, native=st.booleans()),
    tags=st.sampled_from([None, ["x"], ["x", "X", "y"]]),
    address=st.sampled_from(["", "10.0.0.1"]),
    tagged_addresses=st.sampled_from([None, {"lan": ServiceAddress("10.0.0.1", 1)}]),
)
_worlds = st.lists(
    st.tuples(
        st.sampled_from(["n", "N", "m"]), _services, st.sampled_from(["", "node", "service"])
    ),
    max_size=12,
)


def _store(world: list[tuple[str, NodeService, str]]) -> Store:
    store = Store()
    for at, (node, service, check) in enumerate(world, start=2):

        def fill(
            tx: Transaction, node: str = node, service: NodeService = service, check: str = check
        ) -> None:
            ensure_node(tx, Node(node=node, address="10.0.0.9"))
            ensure_service(tx, node, service)
            if check:
                of = service.id if check == "service" else ""
                row = HealthCheck(node=node, check_id=f"c{of}", service_id=of, status="passing")
                ensure_check(tx, row)
                sessions.create(tx, Session(id=f"s{tx.index}", node=node, checks=[f"c{of}"]))

        store.write(at, fill)
    return store


def _contents(tables: Tables) -> dict[str, Any]:
    names = (name for name in vars(Tables()) if not name.endswith("_snapshots"))
    return {
        name: list(table.items()) if isinstance(table, SortedRows) else table
        for name in names
        if name != "instances"
        for table in (getattr(tables, name),)
    }


def _delete_one_by_one(tx: Transaction) -> None:
    for service in list(tx.t.services.get("n", {}).values()):
        delete_services(tx, "n", [service.id])
    for check in list(tx.t.checks.get("n", {}).values()):
        delete_check(tx, "n", check.check_id)
    delete_node(tx, "n")


@_SETTINGS
@given(_worlds)
def test_a_node_goes_with_all_that_it_has(world: list[tuple[str, NodeService, str]]) -> None:
    batched = _store(world)
    one_by_one = _store(world)
    untouched = _store(world)
    assert _contents(batched.tables) == _contents(untouched.tables)

    def fail(tx: Transaction) -> None:
        delete_node(tx, "n")
        raise InterruptedError

    with pytest.raises(InterruptedError):
        batched.write(99, fail)
    assert _contents(batched.tables) == _contents(untouched.tables)

    touched = [
        store.write(100, lambda tx, delete=delete: (delete(tx), tx.touched)[1])  # type: ignore[misc]
        for store, delete in (
            (batched, lambda tx: delete_node(tx, "n")),
            (one_by_one, _delete_one_by_one),
        )
    ]
    assert _contents(batched.tables) == _contents(one_by_one.tables)
    assert touched[0] >= {key for key in touched[1] if key[0] != "raised-services"} - {EXTINCTION}


def _swapped(write: Callable[[Transaction, DirEntry], Any], row: DirEntry, tx: Transaction) -> None:
    write(tx, row)


_locks = st.lists(
    st.tuples(st.text("ab/", min_size=1, max_size=3), st.sampled_from(["s1", "s2", ""])),
    max_size=20,
)


@pytest.mark.parametrize("behavior", ["release", "delete"])
@_SETTINGS
@given(_locks)
def test_a_session_gives_back_all_its_locks(behavior: str, locks: list[tuple[str, str]]) -> None:
    def store() -> Store:
        made = Store()

        def fill(tx: Transaction) -> None:
            ensure_node(tx, Node(node="n", address="10.0.0.9"))
            for name in ("s1", "s2"):
                sessions.insert(tx, Session(id=name, node="n", behavior=behavior))

        made.write(2, fill)
        for at, (key, session) in enumerate(locks, start=3):
            write = kv.lock if session else kv.set_entry
            made.write(at, partial(_swapped, write, DirEntry(key=key, session=session)))
        assert run_to_completion(
            made.kv.entries("a")
        ).index  # the newest index of every chunk is known
        return made

    def one_by_one(tx: Transaction) -> None:
        for key in sorted(tx.t.session_keys.get("s1", ())):
            if behavior == "delete":
                kv.delete(tx, key)
                continue
            row = tx.t.kvs.get(key)
            assert row is not None
            kv.set_entry(tx, replace(row, session=""), update_session=True)
        sessions.destroy(tx, ["s1"])

    def fail(tx: Transaction) -> None:
        sessions.destroy(tx, ["s1"])
        raise InterruptedError

    batched = store()
    expected = store()
    untouched = store()
    with pytest.raises(InterruptedError):
        batched.write(98, fail)
    assert _contents(batched.tables) == _contents(untouched.tables)
    batched.write(99, lambda tx: sessions.destroy(tx, ["s1"]))
    expected.write(99, one_by_one)
    assert _contents(batched.tables) == _contents(expected.tables)
    for prefix in ("a", "b", "a/", "/"):
        found, wanted = (
            run_to_completion(variant.kv.entries(prefix)) for variant in (batched, expected)
        )
        assert (found.index, found.value) == (wanted.index, wanted.value)


@pytest.mark.ci
@pytest.mark.parametrize(
    "field", ["service", "kind", "proxy", "connect", "tags", "address", "tagged_addresses"]
)
@_SETTINGS
@given(_services, _services)
def test_a_changed_instance_is_found_like_a_new_one(
    field: str, old: NodeService, other: NodeService
) -> None:
    new = replace(replace(old, **{field: getattr(other, field)}), id=old.id, port=1)
    changed = _store([("n", old, ""), ("n", new, "")]).tables
    fresh = _store([("n", new, "")]).tables
    for name in (
        "service_names",
        "service_tags",
        "service_addresses",
        "service_kinds",
        "connect_names",
    ):
        assert getattr(changed, name) == getattr(fresh, name)
