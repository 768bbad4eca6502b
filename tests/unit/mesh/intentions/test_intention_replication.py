"""Which intentions a secondary's leader copies, and in which transactions."""

from copy import replace
from typing import Any

import pytest
from msgspec import UNSET

from proconsul.compat.capabilities import Capability
from proconsul.compat.releases import CONSUL_1_8, CONSUL_1_16, THIS_BUILD, Release
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.intention_permissions import (
    IntentionJWTProvider,
    IntentionJWTRequirement,
)
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.options import DCSpecificRequest
from proconsul.domain.requirements import command_requirements
from proconsul.federation.sync.lists.intention_stages import row_changes, stages
from proconsul.federation.sync.lists.intentions import (
    IntentionReplica,
    Remote,
)
from proconsul.mesh.intentions.endpoints import write_datacenter
from proconsul.rpc import methods
from proconsul.state.intentions import Stored
from proconsul.util.errors import ProconsulError
from proconsul.util.steps import run_to_completion
from tests.support.secondary_support import Secondary, commit


def intention(number: int, **fields: Any) -> ixn.Intention:
    first = ixn.Intention(id=f"{number:08}-0000-4000-8000-000000000000", source_name=f"s{number}",
                        destination_name="d", action="allow", **fields)  # fmt: skip
    return ixn.with_hash(ixn.completed(first))


def copy(server: Any, rows: list[ixn.Intention], *entries: Any) -> Any:
    return commit(IntentionReplica(server), Remote(rows, list(entries)))


async def test_the_primary_is_queried_with_the_replication_token() -> None:
    server: Any = Secondary(responses={methods.INTENTION_LIST: ixn.IndexedIntentions(index=8)})
    assert await IntentionReplica(server).fetch(6, "secret") == (8, Remote([], []))
    ((_, request),) = server.requests
    assert request == DCSpecificRequest(
        datacenter="dc1",
        token="secret",
        min_query_index=6,
        require_consistent=True,
        stored_intentions=True,
    )


def test_intentions_are_copied_by_their_hashes() -> None:
    server: Any = Secondary()
    first = intention(1)
    second = intention(2)
    assert copy(server, [first, second]).lag == 0
    assert [type_ for type_, _ in server.applied] == [MessageType.TXN]
    changed = ixn.with_hash(replace(first, description="new"))
    copy(server, [changed])
    (single,) = run_to_completion(server.store.intentions.all()).value.all
    assert (single.id, single.description, single.hash) == (first.id, "new", changed.hash)
    count = len(server.applied)
    copy(server, [changed])
    assert len(server.applied) == count


def test_intentions_that_change_places_are_followed() -> None:
    """None of the changes would be taken before the other."""
    server: Any = Secondary()
    first, second, third = before = [intention(n) for n in (1, 2, 3)]
    copy(server, before)
    after = [
        ixn.with_hash(replace(first, source_name=second.source_name)),
        ixn.with_hash(replace(second, source_name=first.source_name.upper())),
        third,
    ]
    for order in (after, after[::-1]):
        assert copy(server, order).lag == 0
        found = {
            item.id: item.source_name
            for item in run_to_completion(server.store.intentions.all()).value.all
        }
        assert found == {row.id: row.source_name for row in after}
        copy(server, before)
    count = len(server.applied)
    copy(server, before)
    assert len(server.applied) == count


def test_a_refused_transaction_is_an_error() -> None:
    server: Any = Secondary()
    twice = [intention(1), replace(intention(1), id=intention(2).id)]
    with pytest.raises(ProconsulError, match="duplicate intention found"):
        copy(server, twice)
    assert run_to_completion(server.store.intentions.all()).value.all == []


def test_a_copied_intention_needs_its_capabilities_but_its_deletion_does_not() -> None:
    server: Any = Secondary()
    copy(server, [intention(1, source_datacenter="shop")])
    copy(server, [])
    written, deleted = (command_requirements(request) for _, request in server.applied)
    assert written == [("Intention.SourceDatacenter", Capability.BRANCHES)]
    assert deleted == []


def test_transactions_are_bounded() -> None:
    server: Any = Secondary()
    copy(server, [intention(n, description="x" * 400) for n in range(700)])
    sizes = [len(request.ops) for _, request in server.applied]
    assert sum(sizes) == 700
    assert max(sizes) < 400


@pytest.mark.parametrize(
    ("primary", "connect", "writes_to"),
    [(True, True, ""), (False, True, "dc1"), (False, False, "")],
)
def test_intentions_are_written_where_they_are_copied_from(
    primary: bool, connect: bool, writes_to: str
) -> None:
    server: Any = Secondary(primary="dc2" if primary else "dc1", connect_enabled=connect)
    assert write_datacenter(server) == writes_to


def test_entries_are_rows_until_the_last_server_of_consul_has_gone() -> None:
    server: Any = Secondary()
    server.run_beside(CONSUL_1_8)
    sources = [{"Name": "s1", "Permissions": [{"Action": "allow", "HTTP": {"PathExact": "/"}}]}]
    entry = from_map({"Kind": "service-intentions", "Name": "d", "Sources": sources})
    copy(server, [intention(1)], entry)
    (row,), entries = server.store.intentions.stored().value
    assert (row.action, bool(row.permissions), entries) == ("deny", False, [])
    server.run_beside(THIS_BUILD)
    copy(server, [intention(1)], entry)
    (row,), (_,) = server.store.intentions.stored().value
    assert row.id == intention(1).id
    types = {type_ for type_, _ in server.applied}
    assert types == {MessageType.TXN, MessageType.SERVICE_INTENTIONS}


def test_an_entry_whose_name_changes_its_case_stays() -> None:
    server: Any = Secondary()
    for name in ("db", "DB"):
        copy(server, [], from_map({"Kind": "service-intentions", "Name": name}))
    assert server.store.intentions.entry("db").name == "DB"


def test_intentions_of_a_later_consul_are_an_error_and_delete_nothing() -> None:
    server: Any = Secondary()
    copy(server, [intention(1)])
    with pytest.raises(ProconsulError, match=r"cannot store 1 of the intentions.*s1 => d"):
        copy(server, [replace(intention(1), id="")])
    assert len(server.applied) == 1


def policy(name: str, **actions: str) -> Any:
    sources = [{"Name": source, "Action": action} for source, action in actions.items()]
    return from_map({"Kind": "service-intentions", "Name": name, "Sources": sources}).normalize()


@pytest.mark.parametrize("entries", [UNSET, []])
@pytest.mark.parametrize("rows", [None, [intention(1)]])
async def test_the_rows_of_a_primary_are_fetched_with_or_without_entries(
    rows: list[ixn.Intention] | None, entries: Any
) -> None:
    listed = ixn.IndexedIntentions(intentions=rows, entries=entries)
    server: Any = Secondary(responses={methods.INTENTION_LIST: listed})
    assert (await IntentionReplica(server).fetch(0, ""))[1] == Remote(rows or [], [])


async def test_the_query_after_a_complete_copy_blocks_for_the_default_time() -> None:
    server: Any = Secondary(responses={methods.INTENTION_LIST: ixn.IndexedIntentions()})
    replica = IntentionReplica(server)
    commit(replica, Remote([intention(1)], []))
    await replica.fetch(6, "secret")
    assert [request.max_query_time_ns for _, request in server.requests] == [0]


@pytest.mark.parametrize(
    ("release", "has_entry", "is_migrated"),
    [(CONSUL_1_16, True, True), (CONSUL_1_16, False, False), (THIS_BUILD, True, False)],
)
def test_a_secondary_migrates_by_itself_only_if_a_server_cannot_mix_its_entries_with_rows(
    release: Release, has_entry: bool, is_migrated: bool
) -> None:
    server: Any = Secondary()
    entries = [policy("db", web="deny")] if has_entry else []
    copy(server, [intention(1)], *entries)
    server.run_beside(release)
    copy(server, [intention(1)], *entries)
    assert server.store.intentions.is_migrated == is_migrated
    operations = [getattr(request, "op", "") for _, request in server.applied]
    assert (ixn.DELETE_ALL in operations) == is_migrated


@pytest.mark.parametrize(("action", "shown"), [("deny", "deny"), ("", "permissions")])
def test_an_intention_without_an_id_is_named_with_its_action(action: str, shown: str) -> None:
    with pytest.raises(ProconsulError, match=rf"s1 => d \({shown}\)"):
        copy(Secondary(), [replace(intention(1), id="", action=action)])


@pytest.mark.parametrize(
    ("old", "meanwhile"),
    [
        ([policy("*", a="deny", b="allow", c="allow")], {"a": "deny", "b": "allow", "e": "deny"}),
        ([], {"e": "deny"}),
    ],
)
def test_while_other_destinations_change_the_wildcard_has_all_denials_and_only_common_allowances(
    old: list[Any], meanwhile: dict[str, str]
) -> None:
    new = [policy("*", b="allow", d="allow", e="deny"), policy("db", a="deny")]
    _, first, second, *_ = stages(Stored([], old), Stored([], new))
    for stage in (first, second):
        (wildcard,) = (entry for entry in stage.entries if entry.name == "*")
        assert {source.name: source.action for source in wildcard.sources or ()} == meanwhile


def test_rows_that_take_access_away_are_changed_first() -> None:
    allowed = intention(1)
    denied = replace(intention(2), action="deny")
    for old, new, first in (([], [allowed, denied], denied), ([denied, allowed], [], allowed)):
        assert row_changes(old, new)[0][0][1] == first


def test_the_rows_of_a_destination_move_into_its_entry_before_that_changes() -> None:
    server: Any = Secondary()
    copy(server, [intention(1)])
    first, *_ = stages(
        server.store.intentions.stored().value, Stored([], [policy("d", web="deny")])
    )
    assert (first.rows, [source.name for source in first.entries[0].sources or ()]) == ([], ["s1"])
    server.applied.clear()
    copy(server, [], policy("d", web="deny"))
    assert server.applied[0][1].entry == first.entries[0]


@pytest.mark.parametrize(("needed_jwt", "action"), [(True, "allow"), (False, "deny")])
def test_a_wildcard_that_begins_to_need_a_jwt_denies_meanwhile(
    needed_jwt: bool, action: str
) -> None:
    jwt = IntentionJWTRequirement([IntentionJWTProvider("login")])
    old = (
        replace(policy("*", web="allow", api="allow"), jwt=jwt)
        if needed_jwt
        else policy("*", web="allow")
    )
    new = replace(policy("*", web="allow"), jwt=jwt)
    _, stage, *_ = stages(Stored([], [old]), Stored([], [policy("db", a="deny"), new]))
    actions = {source.name: source.action for source in stage.entries[-1].sources or ()}
    assert actions["web"] == action
