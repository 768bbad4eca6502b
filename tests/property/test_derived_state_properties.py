"""Derived data equal a fresh computation from the rows, also after a rollback and after a restore."""

from collections import defaultdict
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from proconsul.domain.base import encode
from proconsul.domain.catalog.types import ConnectProxyConfig, Node, NodeService, Upstream
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.mesh.intentions.entries import intentions_of, merged, source_id
from proconsul.state import config_entries, intentions
from proconsul.state.catalog.likeness import GROUPS_MAX, likeness, representatives, thinned_service
from proconsul.state.catalog.nodes import delete_node, ensure_node
from proconsul.state.catalog.services import delete_services, ensure_service
from proconsul.state.errors import StateError
from proconsul.state.fsm import Fsm
from proconsul.state.store import Store
from proconsul.state.table import INTENTIONS
from proconsul.state.transaction import Transaction
from proconsul.util.steps import run_to_completion

NAMES = ["web", "Web", "db", "DB", "api"]
_NAME = st.sampled_from(NAMES)
_NODE = st.sampled_from(["n", "N", "m"])
_ID = st.sampled_from(["a", "A", "b"])
_TAGS = st.none() | st.lists(st.sampled_from(["x", "X", "y"]), max_size=3)
_UPSTREAMS = st.lists(st.builds(Upstream, destination_name=_NAME), max_size=1)
_PROXY = st.builds(ConnectProxyConfig, upstreams=_UPSTREAMS)


def _register(node: str, service: NodeService, tx: Transaction) -> None:
    ensure_node(tx, Node(node=node, address="10.0.0.1"))
    ensure_service(tx, node, service)


def _route(name: str, targets: list[str], tx: Transaction) -> None:
    routes = [{"Destination": {"Service": target}} for target in targets]
    entry = from_map({"Kind": "service-router", "Name": name, "Routes": routes}).normalize()
    config_entries.replace_unchecked(tx, entry.KIND, name, entry)


def _allow(name: str, callers: list[str], tx: Transaction) -> None:
    """`api` has the legacy ID that `db` gets by its name, so two sources can share an ID."""
    shared = source_id("db", name)
    sources = [
        c.SourceIntention(name=caller, action="allow", legacy_id=shared if caller == "api" else "")
        for caller in callers
    ]
    entry = c.ServiceIntentionsConfigEntry(name=name).with_sources(sources)
    config_entries.replace_unchecked(tx, entry.KIND, name, entry)


def _change_row(op: str, number: int, source: str, destination: str, tx: Transaction) -> None:
    row = ixn.Intention(
        id=f"{number:08}-0000-0000-0000-000000000000",
        source_name=source,
        destination_name=destination,
        action=ixn.DENY,
    )
    intentions.change_row(tx, encode(ixn.IntentionRequest(op=op, intention=row)))


def _of(change: Any, *arguments: Any) -> st.SearchStrategy[Any]:
    return st.builds(partial, st.just(change), *arguments)


_CHANGE = st.one_of(
    _of(_register, _NODE, st.builds(NodeService, id=_ID, service=_NAME, tags=_TAGS, proxy=_PROXY)),
    _of(lambda node, key, tx: delete_services(tx, node, [key]), _NODE, _ID),
    _of(lambda node, tx: delete_node(tx, node), _NODE),
    _of(_route, _NAME, st.lists(_NAME, max_size=3)),
    _of(_allow, _NAME | st.just("*"), st.lists(_NAME, min_size=1, max_size=3, unique=True)),
    _of(_change_row, st.sampled_from([ixn.CREATE, ixn.DELETE]), st.integers(1, 3), _NAME, _NAME),
    _of(
        lambda kind, name, tx: config_entries.replace_unchecked(tx, kind, name, None),
        st.sampled_from(["service-router", "service-intentions"]),
        _NAME,
    ),
)
_HISTORY = st.lists(
    st.tuples(_CHANGE, st.sampled_from(["commit", "commit", "commit", "roll back", "restore"])),
    max_size=16,
)


def _check_tags(store: Store) -> None:
    groups = defaultdict[Any, dict[Any, None]](dict)
    tags = defaultdict[str, set[str]](set)
    for node, rows in store.tables.services.items():
        for key, row in rows.items():
            groups[likeness(row)][node, key] = None
            tags[row.service].update(row.tags or ())
    assert store.tables.alike_instances == groups
    chosen = [[key for key in group if key != ("m", "a")] for group in groups.values()]
    firsts = representatives(store.tables, chain.from_iterable(chosen))
    assert sorted(firsts) == sorted(map(min, filter(None, chosen)))
    for name, instances in store.tables.service_names.items():
        expected = representatives(store.tables, instances)
        assert sorted(thinned_service(store.tables, name)) == sorted(expected)
    listed = run_to_completion(store.catalog.services()).value
    assert list(listed.items()) == [(name, sorted(tags[name])) for name in sorted(tags)]


def _check_references(store: Store) -> None:
    entries = store.tables.config_entries
    links = {(key, to) for key, entry in entries.items() for to in entry.related_services()}
    for name in NAMES:
        assert sorted(store.tables.referring_to(name)) == sorted(k for k, to in links if to == name)
        reaching = {name.lower()}
        for _ in NAMES:
            reaching |= {key[1] for key, to in links if to.lower() in reaching}
        assert sorted(store.config_entries.leading_to(name)) == sorted(reaching)


def _check_order(store: Store) -> None:
    sources = [row for entry in store.tables.intention_entries() for row in intentions_of(entry)]
    expected = sorted(merged(INTENTIONS.rows(store.tables).values(), sources), key=ixn.rank)
    assert run_to_completion(store.intentions.all()).value.all == expected
    ids = defaultdict[str, dict[str, None]](dict)
    for row in sources:
        ids[row.id][row.destination_name.lower()] = None
    assert store.tables.intention_ids == ids


def _run(change: Any, ending: str, tx: Transaction) -> None:
    change(tx)
    if ending == "roll back":
        raise StateError(ending)


@pytest.mark.ci
@settings(max_examples=200, deadline=None)
@given(_HISTORY)
@example([(partial(_allow, "web", callers), "commit") for callers in (["api", "db"], ["api"])])
def test_derived_data_equal_a_fresh_computation(history: list[tuple[Any, str]]) -> None:
    fsm = Fsm()
    # Beside so many others, a changed intention is inserted instead of being sorted with them.
    fsm.store.write(1, partial(_allow, "cache", [f"c{number}" for number in range(30)]))
    earlier = list(fsm.snapshot())
    for index, (change, ending) in enumerate(history, start=2):
        with suppress(StateError):
            fsm.store.write(index, partial(_run, change, ending))
        if ending == "restore":
            restored, earlier = earlier, list(fsm.snapshot())
            fsm.restore(restored)
        _check_tags(fsm.store)
        _check_references(fsm.store)
        _check_order(fsm.store)


def test_each_of_very_many_groups_has_a_representative() -> None:
    store = Store()
    ids = [str(number) for number in range(GROUPS_MAX + 3)]
    for index, key in enumerate(ids, start=1):
        store.write(index, partial(_register, "n", NodeService(id=key, service="web", tags=[key])))
    keys = store.tables.service_names["web"]
    assert sorted(representatives(store.tables, keys)) == sorted(keys)
