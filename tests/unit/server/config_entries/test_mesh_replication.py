"""Which config entries a secondary's leader copies, and in which order."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace
from secondary_support import Secondary, commit

from proconsul.domain.config_entries.forms import from_map
from proconsul.domain.config_entries.kinds import ConfigEntry
from proconsul.domain.config_entries.messages import ConfigEntryRequest
from proconsul.domain.config_entries.normal import normalize
from proconsul.domain.messages import MessageType
from proconsul.domain.options import DCSpecificRequest
from proconsul.server.config_entries.bootstrap import bootstrap_config_entries
from proconsul.server.config_entries.replication import (
    ConfigEntryReplica,
    difference,
    in_order,
    replicator,
)
from proconsul.state.errors import StateError
from proconsul.util.steps import finished


def entry(kind: str, name: str, **fields: Any) -> ConfigEntry:
    return normalize(from_map({"Kind": kind, "Name": name, **fields}))


def test_only_what_differs_is_written() -> None:
    ours = [entry("service-defaults", "a"), entry("service-defaults", "b", Protocol="tcp")]
    theirs = [
        replace(entry("service-defaults", "a"), modify_index=99),
        entry("service-defaults", "b", Protocol="http"),
        entry("service-defaults", "c"),
    ]
    gone, changed = finished(difference(ours, theirs))
    assert (gone, [one.name for one in changed]) == ([], ["b", "c"])
    gone, changed = finished(difference(theirs, ours[:1]))
    assert ([one.name for one in gone], changed) == (["b", "c"], [])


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
    status = commit(ConfigEntryReplica(server), rows)
    kinds = [request.entry.kind for _, request in server.applied]
    assert kinds == [one.kind for one in finished(in_order(rows))]
    assert kinds[:3] == ["service-defaults", "service-resolver", "service-splitter"]
    assert status.lag == 0
    server.applied.clear()
    commit(ConfigEntryReplica(server), rows)
    assert server.applied == [], "a new leader rewrites nothing"
    commit(ConfigEntryReplica(server), rows[4:])
    assert [(r.op, r.entry.kind) for _, r in server.applied] == [
        ("delete", "service-router"), ("delete", "ingress-gateway"),
        ("delete", "service-splitter"), ("delete", "service-resolver"),
    ]  # fmt: skip


def test_what_does_not_fit_yet_comes_again_after_the_rest() -> None:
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
    commit(ConfigEntryReplica(server), before)
    assert commit(ConfigEntryReplica(server), after).lag == 0
    kinds = [request.entry.kind for _, request in server.applied[3:]]
    assert kinds == ["service-resolver", "service-splitter", "service-resolver"]


def test_what_never_fits_is_an_error() -> None:
    server: Any = Secondary()
    wrong = entry("service-splitter", "web", Splits=[{"Weight": 100}])
    with pytest.raises(StateError, match="does not permit advanced routing"):
        commit(ConfigEntryReplica(server), [wrong, entry("service-defaults", "other")])
    assert [one.name for one in finished(server.store.config_entries.all()).value] == ["other"]


def test_the_primary_is_asked_with_the_replication_token() -> None:
    answers = {"ConfigEntry.ListAll": SimpleNamespace(index=7, entries=())}
    server: Any = Secondary(answers=answers)
    assert asyncio.run(ConfigEntryReplica(server).fetch(5)) == (7, ())
    ((_, request),) = server.asked
    assert request == DCSpecificRequest(
        datacenter="dc1", token="secret", min_query_index=5, allow_stale=True
    )


def test_only_secondaries_copy() -> None:
    assert replicator(Secondary(primary=True)) is None  # type: ignore[arg-type]
    assert replicator(Secondary()) is not None  # type: ignore[arg-type]


def test_a_new_primary_begins_with_its_entries() -> None:
    """Once, and nobody's change is undone."""
    entries = (entry("service-defaults", "a", Protocol="http"), entry("service-defaults", "b"))
    server: Any = Secondary(primary=True, entries=entries)
    changed = entry("service-defaults", "a", Protocol="grpc")
    asyncio.run(
        server.apply(MessageType.CONFIG_ENTRY, ConfigEntryRequest("upsert", "dc1", changed))
    )
    asyncio.run(bootstrap_config_entries(server))
    rows = finished(server.store.config_entries.all()).value
    assert [(one.name, one.protocol) for one in rows] == [("a", "grpc"), ("b", "")]
    other: Any = Secondary(entries=entries)
    asyncio.run(bootstrap_config_entries(other))
    assert other.applied == [], "secondaries copy the primary's"
