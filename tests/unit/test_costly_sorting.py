"""Long names are sorted, and many tags are collected, in short steps.

The tests count comparisons, steps and allocated bytes instead of time.
"""

from __future__ import annotations

import tracemalloc
from collections.abc import Callable
from typing import Any

import pytest
from endpoint_support import registration
from hypothesis import given, settings
from hypothesis import strategies as st

from proconsul.diagnostics.inventory.service_rows import ServiceRow, differ, summarised
from proconsul.domain import catalog as c
from proconsul.domain.acl.types import ACLNodeIdentity, ACLServiceIdentity
from proconsul.domain.golang.json import free_form, to_json
from proconsul.interfaces.http import ui
from proconsul.interfaces.http.long_json import Rows, free_form_tree, long_json
from proconsul.server.acl.checks import node_identities, service_identities
from proconsul.server.reads import RequestError
from proconsul.state.catalog.nodes import ensure_registration
from proconsul.state.store import Store
from proconsul.util import steps
from proconsul.util.distinct import DistinctTexts
from proconsul.util.steps import Steps, ordered, run_to_completion


class Counted(str):
    """A text that counts how often such texts are compared."""

    __slots__ = ()
    comparisons = 0

    def __lt__(self, other: str) -> bool:
        Counted.comparisons += 1
        return super().__lt__(other)


def _long_names(count: int) -> list[str]:
    return [Counted(f"ā{'x' * 1000}{number * 7919 % count}") for number in range(count)]


def _most_comparisons(work: Steps[Any]) -> int:
    most = Counted.comparisons = 0
    for _ in work:
        most, Counted.comparisons = max(most, Counted.comparisons), 0
    return max(most, Counted.comparisons)


def _most_bytes(work: Steps[Any]) -> int:
    """Returns the most memory that one step has allocated."""
    most, is_done = 0, False
    tracemalloc.start()
    try:
        while not is_done:
            tracemalloc.reset_peak()
            before, _ = tracemalloc.get_traced_memory()
            is_done = next(work, True) is True
            most = max(most, tracemalloc.get_traced_memory()[1] - before)
    finally:
        tracemalloc.stop()
    return most


def _register(store: Store, service: c.NodeService) -> None:
    request, index = registration(service=service), store.last_index() + 1
    store.write(index, lambda tx: ensure_registration(tx, request))


@pytest.mark.parametrize("count", [1024, 5000])
@pytest.mark.parametrize(
    "key", [None, Counted, lambda name: (1, name)], ids=["none", "text", "tuple"]
)
def test_long_names_are_compared_a_few_at_a_time(
    count: int, key: Callable[[str], Any] | None
) -> None:
    names = _long_names(count)
    assert _most_comparisons(ordered(names, key) if key else ordered(names)) < 1000
    assert run_to_completion(ordered(names, key)) == sorted(names)


@settings(max_examples=100, deadline=None)
@given(st.lists(st.tuples(st.text("ab", max_size=3), st.integers()), max_size=200))
def test_rows_with_equal_long_keys_keep_their_order(rows: list[tuple[str, int]]) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(steps, "SORTED_AT_ONCE", 32)
        patch.setattr(steps, "SORTED_CHARS_MAX", 8)
        assert run_to_completion(ordered(rows, lambda row: row[0])) == sorted(
            rows, key=lambda row: row[0]
        )


def test_the_long_ids_of_one_node_are_sorted_in_steps() -> None:
    store = Store()
    for name in _long_names(500):
        _register(store, c.NodeService(id=name, service="web"))
    assert sum(1 for _ in store.catalog.node_services(registration().node)) >= 500


def test_the_long_keys_of_a_proxys_settings_are_sorted_in_steps() -> None:
    config = dict.fromkeys(map(str, _long_names(500)), 1)
    tree = free_form_tree(config)
    assert isinstance(tree, Rows)
    assert b"".join(run_to_completion(long_json(tree))) == to_json(free_form(config))


def test_the_datacenters_of_a_repeated_identity_are_sorted_once() -> None:
    names = [Counted(f"dc{number * 7919 % 1000}") for number in range(1000)]
    Counted.comparisons = 0
    merged = service_identities([ACLServiceIdentity("web", [name]) for name in names], "token")
    assert Counted.comparisons < 20 * len(names)
    assert merged == [ACLServiceIdentity("web", sorted(names))]


def test_identities_with_huge_datacenters_that_are_not_ascii_are_refused() -> None:
    names = _long_names(100)
    with pytest.raises(RequestError, match="not ASCII"):
        service_identities([ACLServiceIdentity("web", names)], "token")
    with pytest.raises(RequestError, match="not ASCII"):
        node_identities([ACLNodeIdentity("node", name) for name in names], "token")


@pytest.mark.parametrize("count", [0, 5, 3000])
def test_distinct_texts_are_sorted_and_have_no_duplicates(count: int) -> None:
    texts, distinct = list(map(str, range(count))), DistinctTexts()
    for part in (texts[::2], texts, texts[::3]):
        distinct.add(part)
    assert run_to_completion(distinct.take_sorted()) == sorted(texts)


@pytest.mark.parametrize("reader", ["catalog", "ui", "federation"])
def test_the_table_of_a_services_tags_does_not_grow_in_one_step(reader: str) -> None:
    store = Store()
    for number in range(40):
        tags = [f"{number}-{tag}" for tag in range(1000)]
        _register(store, c.NodeService(id=f"web-{number}", service="web", tags=tags))
    instances = run_to_completion(store.catalog.service_dump()).value
    readers: dict[str, Steps[Any]] = {
        "catalog": store.catalog.services(),
        "ui": ui._summarised(instances, {}),
        "federation": summarised("dc1", instances),
    }
    assert _most_bytes(readers[reader]) < 1 << 20


@pytest.mark.parametrize(("count", "differs"), [(2047, True), (2048, False), (2049, True)])
def test_lists_of_services_with_many_tags_are_compared_to_their_ends(
    count: int, differs: bool
) -> None:
    def rows(tags: int) -> dict[str, ServiceRow]:
        return {"web": ServiceRow("web", "", False, list(map(str, range(tags))), {})}

    assert run_to_completion(differ(rows(2048), rows(count))) is differs
