"""Which config entries a secondary's leader copies, and in which order."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from proconsul.domain.base import encode, raw_bytes
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.kinds import ConfigEntry
from proconsul.domain.mesh.config_entries.messages import (
    ConfigEntryRequest,
    IndexedGenericConfigEntries,
)
from proconsul.mesh.config_entries.bootstrap import bootstrap_config_entries
from proconsul.mesh.config_entries.replication import (
    ConfigEntryReplica,
    difference,
    in_order,
)
from proconsul.rpc import methods
from proconsul.server.replication.replicator import IncompleteCopyError
from proconsul.state.errors import StateError
from tests.support.secondary_support import Secondary, commit


def entry(kind: str, name: str, **fields: Any) -> ConfigEntry:
    return from_map({"Kind": kind, "Name": name, **fields}).normalize()


def copy(server: Any, entries: list[ConfigEntry]) -> Any:
    return commit(ConfigEntryReplica(server), IndexedGenericConfigEntries(entries=tuple(entries)))


def test_entries_of_a_later_consul_are_stored_whole_and_reported() -> None:
    server: Any = Secondary()
    copy(server, [entry("service-resolver", "web")])
    rows = [
        {"Kind": "sameness-group", "Name": "a"},
        {
            "Kind": "service-resolver",
            "Name": "web",
            "Failover": {"*": {"Targets": [{"Peer": "p"}]}},
            "Later": {"Port": 1},
        },
        {
            "Kind": "proxy-defaults",
            "Name": "global",
            "Protocol": "http",
            "Later": {"Port": 0},
            "Hash": 7,
        },
    ]
    body = encode(3) + b"".join(encode(row["Kind"]) + encode(row) for row in rows) + encode({})
    listed = IndexedGenericConfigEntries.from_wire(bytes(raw_bytes(body)))
    for _ in range(2):
        with pytest.raises(
            IncompleteCopyError,
            match=r"sameness-group/a: unknown kind.*web: unknown field Later.Port",
        ):
            commit(ConfigEntryReplica(server), listed)
        assert [request.entry.name for _, request in server.applied] == [
            "web",
            "global",
            "web",
            "a",
        ]
    served = IndexedGenericConfigEntries.from_wire(
        server.store.config_entries.replicated().to_wire()
    )
    assert difference(served.whole(), listed.whole()) == ([], [])
    copy(server, [])
    assert server.store.config_entries.replicated().whole() == []


def test_only_what_differs_is_written() -> None:
    ours = [entry("service-defaults", "a"), entry("service-defaults", "b", Protocol="tcp")]
    theirs = [
        replace(entry("service-defaults", "a"), modify_index=99),
        entry("service-defaults", "b", Protocol="http"),
        entry("service-defaults", "c"),
    ]
    gone, changed = difference(ours, theirs)
    assert (gone, [row.name for row in changed]) == ([], ["b", "c"])
    gone, changed = difference(theirs, ours[:1])
    assert ([row.name for row in gone], changed) == (["b", "c"], [])


def test_entries_come_in_an_order_in_which_each_is_valid() -> None:
    rows = [
        entry("ingress-gateway", "in", Listeners=[
            {"Port": 1, "Protocol": "http", "Services": [{"Name": "web"}]}]),
        entry("service-router", "web", Routes=[{"Destination": {"ServiceSubset": "v1"}}]),
        entry("service-splitter", "web", Splits=[{"Weight": 100, "ServiceSubset": "v1"}]),
        entry("service-resolver", "web", Subsets={"v1": {}}),
        entry("service-defaults", "web", Protocol="http"),
    ]  # fmt: skip
    server: Any = Secondary()
    status = copy(server, rows)
    kinds = [request.entry.kind for _, request in server.applied]
    assert kinds == [row.kind for row in in_order(rows)]
    assert kinds[:3] == ["service-defaults", "service-resolver", "service-splitter"]
    assert status.lag == 0
    server.applied.clear()
    copy(server, rows)
    assert server.applied == [], "a new leader rewrites nothing"
    copy(server, rows[4:])
    assert [(r.op, r.entry.kind) for _, r in server.applied] == [
        ("delete", "service-router"), ("delete", "ingress-gateway"),
        ("delete", "service-splitter"), ("delete", "service-resolver"),
    ]  # fmt: skip


def test_an_entry_that_does_not_fit_yet_is_retried_after_the_rest() -> None:
    """A subset goes, and the splitter that led there leads elsewhere: the splitter must be first."""
    before = [
        entry("service-defaults", "web", Protocol="http"),
        entry("service-resolver", "web", Subsets={"v1": {}}),
        entry("service-splitter", "web", Splits=[{"Weight": 100, "ServiceSubset": "v1"}]),
    ]
    after = [
        before[0],
        entry("service-resolver", "web", Subsets={"v2": {}}, DefaultSubset="v2"),
        entry("service-splitter", "web", Splits=[{"Weight": 100, "Service": "web"}]),
    ]
    server: Any = Secondary()
    copy(server, before)
    assert copy(server, after).lag == 0
    kinds = [request.entry.kind for _, request in server.applied[3:]]
    assert kinds == ["service-resolver", "service-splitter", "service-resolver"]


def test_an_entry_that_never_fits_is_an_error() -> None:
    server: Any = Secondary()
    wrong = entry("service-splitter", "web", Splits=[{"Weight": 100}])
    with pytest.raises(StateError, match="does not permit advanced routing"):
        copy(server, [wrong, entry("service-defaults", "other")])
    assert [item.name for item in server.store.config_entries.all().value] == ["other"]


async def test_the_primary_is_queried_with_the_replication_token() -> None:
    responses = {methods.CONFIG_ENTRY_LIST_ALL: SimpleNamespace(index=7, entries=())}
    server: Any = Secondary(responses=responses)
    assert (await ConfigEntryReplica(server).fetch(5, "secret"))[0] == 7
    ((_, request),) = server.requests
    assert (request.token, request.min_query_index, request.require_consistent) == (
        "secret",
        5,
        True,
    )


async def test_a_new_primary_begins_with_its_entries() -> None:
    """Once, and nobody's change is undone."""
    entries = (entry("service-defaults", "a", Protocol="http"), entry("service-defaults", "b"))
    server: Any = Secondary(is_primary=True, entries=entries)
    changed = entry("service-defaults", "a", Protocol="grpc")
    await server.apply(MessageType.CONFIG_ENTRY, ConfigEntryRequest("upsert", "dc1", changed))
    await bootstrap_config_entries(server)
    rows = server.store.config_entries.all().value
    assert [(row.name, row.protocol) for row in rows] == [("a", "grpc"), ("b", "")]
    other: Any = Secondary(entries=entries)
    await bootstrap_config_entries(other)
    assert other.applied == [], "secondaries copy the primary's"
