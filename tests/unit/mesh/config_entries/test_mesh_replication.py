"""Which config entries a secondary's leader copies, and in which order."""

import logging
from copy import replace
from types import SimpleNamespace
from typing import Any

import pytest

from proconsul.compat.releases import CONSUL_1_8
from proconsul.domain.base import encode, raw_bytes
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.directories import DirectoryRecord
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.kinds import ConfigEntry
from proconsul.domain.mesh.config_entries.messages import (
    ConfigEntryRequest,
    IndexedGenericConfigEntries,
)
from proconsul.federation.sync.lists.entries import (
    ConfigEntryReplica,
    difference,
    in_order,
)
from proconsul.mesh.config_entries.bootstrap import bootstrap_config_entries
from proconsul.rpc import methods
from proconsul.runtime.backoff import RateLimiter
from proconsul.server.replication.replicator import (
    IncompleteCopyError,
    ReplicationStatus,
    RoundProgress,
)
from proconsul.state.directories import stored_records
from proconsul.state.errors import StateError
from tests.support.secondary_support import Secondary, commit
from tests.support.single_server import leading_server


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
    server: Any = Secondary(primary="dc2", config_entries=entries)
    changed = entry("service-defaults", "a", Protocol="grpc")
    await server.apply(MessageType.CONFIG_ENTRY, ConfigEntryRequest("upsert", "dc1", changed))
    await bootstrap_config_entries(server)
    rows = server.store.config_entries.all().value
    assert [(row.name, row.protocol) for row in rows] == [("a", "grpc"), ("b", "")]
    other: Any = Secondary(config_entries=entries)
    await bootstrap_config_entries(other)
    assert other.applied == [], "secondaries copy the primary's"


def names_in(server: Any) -> set[str]:
    return {row.name for row in server.store.config_entries.replicated().whole()}


def test_a_filtered_list_changes_the_listed_entries_and_deletes_none() -> None:
    def listed(*rows: dict[str, Any], is_filtered: bool) -> IndexedGenericConfigEntries:
        body = b"".join(encode(row["Kind"]) + encode(row) for row in rows)
        found = IndexedGenericConfigEntries.from_wire(
            bytes(raw_bytes(encode(len(rows)) + body + encode({})))
        )
        return replace(found, is_filtered=is_filtered)

    server: Any = Secondary()
    hidden = [{"Kind": kind, "Name": "hidden"} for kind in ("service-defaults", "sameness-group")]
    with pytest.raises(IncompleteCopyError):
        commit(ConfigEntryReplica(server), listed(*hidden, is_filtered=False))
    with pytest.raises(PermissionDeniedError, match="none is deleted"):
        commit(
            ConfigEntryReplica(server),
            listed({"Kind": "service-defaults", "Name": "new"}, is_filtered=True),
        )
    assert sorted(row.name for row in server.store.config_entries.replicated().whole()) == [
        "hidden",
        "hidden",
        "new",
    ]


def test_the_records_of_directories_are_copied_only_where_they_differ() -> None:
    server: Any = Secondary()
    same = DirectoryRecord("same", "1")
    for records in ((same, DirectoryRecord("old", "1")), (same, DirectoryRecord("new", "1"))):
        server.applied.clear()
        commit(ConfigEntryReplica(server), IndexedGenericConfigEntries(directories=records))
        assert set(stored_records(server.store.tables).values()) == set(records)
        assert len(server.applied) == 2


def test_a_kind_that_a_server_cannot_read_is_deleted_but_not_written() -> None:
    server = Secondary()
    copy(server, [entry("tcp-route", "old")])
    server.run_beside(CONSUL_1_8)
    with pytest.raises(StateError, match="cannot store 1 of the config entries: tcp-route/new"):
        copy(server, [entry("tcp-route", "new"), entry("service-defaults", "web")])
    assert names_in(server) == {"web"}


async def test_an_entry_that_no_command_can_carry_is_reported_and_the_others_are_copied() -> None:
    rows = (entry("service-defaults", "web\0"), entry("service-defaults", "db"))
    progress = RoundProgress(ReplicationStatus(), RateLimiter(1000.0, 100), logging.getLogger())
    async with leading_server() as server:
        with pytest.raises(StateError, match="cannot store 1 of the config entries"):
            await ConfigEntryReplica(server.context).commit(
                IndexedGenericConfigEntries(entries=rows), 0, progress
            )
        assert names_in(server) == {"db"}


def test_only_a_deletion_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    server: Any = Secondary()
    copy(server, [entry("service-defaults", "old")])
    copy(server, [entry("service-defaults", "new")])
    assert "service-defaults/old" in caplog.text
    assert "service-defaults/new" not in caplog.text
