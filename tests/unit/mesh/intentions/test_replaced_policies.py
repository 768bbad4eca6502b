"""An entry replaces all intentions of its destination atomically, from any state that 0.2.0 could leave."""

import asyncio
from copy import replace
from itertools import product
from random import Random
from typing import Any
from uuid import UUID

import pytest

from proconsul.compat.releases import CONSUL_1_8, THIS_BUILD
from proconsul.domain.errors import DomainError, PermissionDeniedError
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.content import content
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.mesh.requests import (
    ConfigEntryQuery,
    IntentionMatchEntry,
    IntentionQueryCheck,
    IntentionQueryMatch,
    IntentionQueryRequest,
)
from proconsul.federation.sync.lists.intentions import IntentionReplica, Remote
from proconsul.mesh.config_entries.bootstrap import bootstrap_config_entries
from proconsul.mesh.config_entries.destinations import exclusively, has_rows
from proconsul.rpc import methods
from proconsul.server.acl import batches
from proconsul.server.reads import RequestError
from proconsul.util.steps import run_to_completion
from tests.support.access import deciding
from tests.support.blocking import run_blocking
from tests.support.endpoint_support import authorizer_for
from tests.support.replication_support import both_ways as both_ways  # noqa: PLC0414 - a fixture
from tests.support.replication_support import federated
from tests.support.secondary_support import Secondary, commit
from tests.support.single_server import call, leading_server
from tests.unit.mesh.intentions.test_intention_entries import KIND, Server, entry

SOURCES = ("old", "new", "*")
DESTINATIONS = ("db", "api", "*")
ACTIONS = ("allow", "deny")
ONLY_NEW = entry({"Name": "new", "Action": "allow"}, {"Name": "*", "Action": "deny"})


def row(source: str, to: str = "db", action: str = "allow") -> ixn.Intention:
    return ixn.completed(ixn.Intention(source_name=source, destination_name=to, action=action))


def create(server: Server, intention: ixn.Intention) -> Any:
    return server.handle(
        methods.INTENTION_APPLY, ixn.IntentionRequest(op="create", intention=intention)
    )


def read(server: Server, name: str = "db") -> Any:
    return server.handle(methods.CONFIG_ENTRY_GET, ConfigEntryQuery(kind=KIND, name=name)).entry


def random_entry(rng: Random, name: str) -> dict[str, Any]:
    names = rng.sample(SOURCES, rng.randint(1, 3))
    return entry(*({"Name": each, "Action": rng.choice(ACTIONS)} for each in names), Name=name)


def random_state(rng: Random, jwt_share: float = 0) -> Remote:
    """Two states often share an ID, as they do after the source of a row was renamed."""
    rows = []
    for at, to in enumerate(DESTINATIONS):
        for source, number in zip(SOURCES, rng.sample(range(5), 3), strict=True):
            if rng.random() < 0.4:
                drawn = replace(
                    row(source, to, rng.choice(ACTIONS)), id=str(UUID(int=at * 5 + number))
                )
                rows.append(ixn.with_hash(drawn))
    entries: list[Any] = []
    for name in rng.sample(DESTINATIONS, rng.randint(0, 3)):
        jwt = {"JWT": {"Providers": [{"Name": "login"}]}} if rng.random() < jwt_share else {}
        entries.append(from_map(random_entry(rng, name) | jwt).normalize())
    return Remote(rows, entries)


def upgraded(state: Remote) -> Server:
    """Replays the commands of 0.2.0, and restores their snapshot."""
    server = Server()

    async def replay() -> None:
        for each in state.rows:
            await server.apply(
                MessageType.INTENTION, ixn.IntentionRequest(op="create", intention=each)
            )
        for stored in state.entries:
            await server.apply(
                MessageType.SERVICE_INTENTIONS, ConfigEntryRequest("upsert", "", stored)
            )

    run_blocking(replay())
    server.fsm.restore(server.fsm.snapshot())
    return server


def secondary_with(servers: str) -> Any:
    server = Secondary()
    server.run_beside(CONSUL_1_8 if servers == "Consul 1.8" else THIS_BUILD)
    if servers == "migrated":
        run_blocking(server.apply(MessageType.INTENTION, ixn.IntentionRequest(op=ixn.DELETE_ALL)))
    return server


def allowed(server: Any) -> set[tuple[str, str, bool]]:
    """Returns the calls that pass without a JWT, as (source, destination, the default policy allows)."""
    calls = set()
    for to in ("db", "api", "other"):
        matching = server.store.intentions.matching(
            "destination", IntentionMatchEntry("default", to)
        )
        rows = run_to_completion(matching).value
        for source, default in product(("old", "new", "other"), (False, True)):
            found = deciding(rows, source)
            if found.allows_everything if found else default:
                calls.add((source, to, default))
    return calls


def record_decisions(server: Any) -> list[Any]:
    """Returns a list with the allowed calls now, which grows after each command."""
    seen = [allowed(server)]
    apply = server.apply

    async def recording(*args: Any, **options: Any) -> Any:
        result = await apply(*args, **options)
        seen.append(allowed(server))
        return result

    server.apply = recording
    return seen


def listed(server: Server) -> dict[tuple[str, str], str]:
    return {(each.source_name, each.destination_name): each.action for each in server.listed()}


@pytest.mark.parametrize("verb", ["Apply", "Delete", "upsert", "delete"])
def test_an_upgraded_policy_stays_until_one_command_changes_it(verb: str) -> None:
    rng = Random(verb)
    for _ in range(40):
        state = random_state(rng)
        server = upgraded(state)
        rules = {(each.source_name, each.destination_name): each.action for each in state.rows}
        rules |= {(s.name, e.name): s.action for e in state.entries for s in e.sources or ()}
        shown = server.handle(methods.CONFIG_ENTRY_LIST, ConfigEntryQuery(kind=KIND)).entries
        assert (
            {(s.name, e.name): s.action for e in shown for s in e.sources}
            == listed(server)
            == rules
        )
        seen = record_decisions(server)
        to = rng.choice(DESTINATIONS)
        if verb in ("Apply", "Delete"):
            new = random_entry(rng, to) if verb == "Apply" else entry(Name=to)
            server.write(new, verb)
            rules = {pair: action for pair, action in rules.items() if pair[1] != to}
            rules |= {(source["Name"], to): source["Action"] for source in new["Sources"]}
        else:
            server.handle(
                methods.INTENTION_APPLY, ixn.IntentionRequest(op=verb, intention=row("old", to))
            )
            rules["old", to] = "allow"
            if verb == "delete":
                del rules["old", to]
        assert listed(server) == rules
        assert all(calls == seen[0] for calls in seen[:-1]), state


@pytest.mark.parametrize("servers", ["ours", "migrated", "Consul 1.8"])
def test_a_secondary_never_allows_what_both_policies_deny(
    servers: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(batches, "BATCH_BYTES", 1)
    rng = Random(servers)
    server = secondary_with(servers)
    seen = record_decisions(server)
    for _ in range(150):
        state = random_state(rng, jwt_share=0 if servers == "migrated" else 0.2)
        del seen[:-1]
        commit(IntentionReplica(server), state)
        assert all(calls <= seen[0] | seen[-1] for calls in seen), state
        assert seen[-1] == allowed(upgraded(state))
        if servers == "ours":
            rows, entries = server.store.intentions.stored().value
            assert {each.hash for each in rows} == {each.hash for each in state.rows}
            assert {e.name: content(e) for e in entries} == {e.name: e for e in state.entries}
        count = len(server.applied)
        commit(IntentionReplica(server), state)
        assert len(server.applied) == count


@pytest.mark.parametrize("to", ["db", "*"])
def test_a_secondary_replaces_the_policy_of_one_destination_atomically(to: str) -> None:
    rng = Random(to)
    server: Any = Secondary()
    seen = record_decisions(server)
    for _ in range(60):
        state = random_state(rng)
        rows = [each for each in state.rows if each.destination_name == to]
        del seen[:-1]
        commit(IntentionReplica(server), Remote(rows, [e for e in state.entries if e.name == to]))
        assert all(calls in (seen[0], seen[-1]) for calls in seen), state


def test_writing_the_stored_entry_again_removes_the_rows_beside_it() -> None:
    stored: Any = from_map(ONLY_NEW).normalize()
    server = upgraded(Remote([replace(row("old"), id=str(UUID(int=1)))], [stored]))
    assert listed(server)["old", "db"] == "allow"
    server.write(ONLY_NEW)
    assert listed(server) == {("new", "db"): "allow", ("*", "db"): "deny"}


def test_only_a_destination_without_an_entry_gets_rows() -> None:
    server = Server()
    server.write(ONLY_NEW)
    create(server, row("old", "db"))
    create(server, row("old", "api"))
    assert [each.destination_name for each in server.store.intentions.stored().value.rows] == [
        "api"
    ]


def test_a_row_that_moves_into_its_entry_keeps_its_id_and_metadata() -> None:
    old = replace(row("old"), id=str(UUID(int=1)), meta={"team": "shop"})
    stored: Any = from_map(ONLY_NEW).normalize()
    server = upgraded(Remote([old], [stored]))
    create(server, row("web"))
    (moved,) = (each for each in server.listed() if each.id == old.id)
    assert (moved.meta, server.store.intentions.stored().value.rows) == (old.meta, [])
    renamed = replace(moved, source_name="older")
    server.handle(methods.INTENTION_APPLY, ixn.IntentionRequest(op="update", intention=renamed))
    assert {source for source, _ in listed(server)} == {"older", "new", "web", "*"}


def test_a_check_and_set_does_not_bring_back_a_deleted_intention() -> None:
    server = Server()
    first = create(server, row("old"))
    create(server, row("new"))
    stale = read(server)
    server.delete(first)
    fresh = read(server)
    create(server, row("old", "api"))
    for given in (stale, fresh):
        request = ConfigEntryRequest("upsert-cas", "dc1", given)
        assert server.handle(methods.CONFIG_ENTRY_APPLY, request) == (given is fresh)


@pytest.mark.parametrize("method", ["Apply", "Delete"])
def test_another_spelling_cannot_remove_a_denial(method: str) -> None:
    server = Server()
    other = authorizer_for('service "DB" { policy = "read", intentions = "write" }')
    create(server, row("old", "db", "deny"))
    with pytest.raises(PermissionDeniedError):
        server.write(ONLY_NEW | {"Name": "DB"}, method, other)
    create(server, row("new", "DB", "deny"))
    with pytest.raises(DomainError, match='remove those for "DB"'):
        server.write(ONLY_NEW, method)
    assert len(listed(server)) == 2


async def test_bootstrap_leaves_existing_intentions_alone(caplog: pytest.LogCaptureFixture) -> None:
    entries = tuple(from_map(ONLY_NEW | {"Name": name}).normalize() for name in ("db", "api"))
    server: Any = Secondary(primary="dc2", config_entries=entries)
    old = replace(row("old"), id=str(UUID(int=1)))
    await server.apply(MessageType.INTENTION, ixn.IntentionRequest(op=ixn.CREATE, intention=old))
    await bootstrap_config_entries(server)
    assert {call[:2] for call in allowed(server) if not call[2]} == {("old", "db"), ("new", "api")}
    assert "service-intentions/db is skipped" in caplog.text


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    "method", [methods.CONFIG_ENTRY_GET, methods.CONFIG_ENTRY_LIST], ids=["get", "list"]
)
@pytest.mark.usefixtures("both_ways")
async def test_a_blocking_read_of_entries_ends_when_a_row_changes(method: Any) -> None:
    async with federated() as pair:
        for op, source in product(("upsert", "delete"), ("old", "new")):
            index = (await pair.secondary.rpc(method, kind=KIND, name="db")).index
            waiting = asyncio.ensure_future(
                pair.secondary.rpc(method, kind=KIND, name="db", min_query_index=index)
            )
            await asyncio.sleep(5)
            assert not waiting.done()
            await pair.primary.rpc(methods.INTENTION_APPLY, op=op, intention=row(source))
            assert (await asyncio.wait_for(waiting, 5)).index > index


async def test_concurrent_writes_to_a_destination_take_effect_one_after_the_other() -> None:
    async with leading_server() as server:
        ids = [await call(server, "Intention.Apply", intention=row(name)) for name in "abc"]
        await asyncio.gather(
            *(
                call(server, "Intention.Apply", op="delete", intention=ixn.Intention(each))
                for each in ids[:2]
            )
        )
        found = (await call(server, "ConfigEntry.Get", kind=KIND, name="db")).entry
        assert [source.name for source in found.sources] == ["c"]
        writes = (call(server, "ConfigEntry.Apply", op="upsert-cas", entry=found) for _ in range(3))
        assert sorted(await asyncio.gather(*writes)) == [False, False, True]


@pytest.mark.parametrize(
    ("claim", "has_peer", "is_kept"),
    [
        ({"Name": "old"}, True, True),
        ({"Name": "old"}, False, False),
        ({"Name": "new"}, True, False),
        ({"Name": "old", "Peer": "bank"}, True, False),
    ],
)
def test_only_its_own_source_keeps_an_id_beside_a_peer(
    claim: dict[str, str], has_peer: bool, is_kept: bool
) -> None:
    server = Server()
    legacy_id = create(server, row("old"))
    other = {"Name": "till", "Action": "allow", "Peer": "shop" if has_peer else ""}
    server.write(entry(claim | {"Action": "allow", "LegacyID": legacy_id}, other))
    assert any(source.legacy_id for source in read(server).sources) == is_kept


@pytest.mark.virtual_time
@pytest.mark.parametrize(("other", "waits"), [("db", True), ("DB", True), ("api", False)])
async def test_all_spellings_of_a_destination_share_one_lock(other: str, waits: bool) -> None:
    server: Any = Server()

    async def write() -> None:
        async with exclusively(server, other):
            pass

    async with exclusively(server, "db"):
        writing = asyncio.ensure_future(write())
        _, waiting = await asyncio.wait([writing], timeout=5)
    await writing
    assert bool(waiting) == waits


@pytest.mark.parametrize("match", [None, IntentionQueryMatch("sideways")])
def test_a_match_needs_a_known_type(match: IntentionQueryMatch | None) -> None:
    with pytest.raises(RequestError, match="must specify a match type"):
        Server().handle(methods.INTENTION_MATCH, IntentionQueryRequest(match=match))


def test_an_empty_namespace_is_the_default_one() -> None:
    server = Server()
    create(server, row("old", action="deny"))
    create(server, row("new"))
    match = IntentionQueryMatch("destination", [IntentionMatchEntry("", "db")])
    assert (
        len(server.handle(methods.INTENTION_MATCH, IntentionQueryRequest(match=match)).matches[0])
        == 2
    )
    for source in ("old", "new"):
        check = IntentionQueryCheck("default", source, "", "db", "consul")
        assert server.handle(
            methods.INTENTION_CHECK, IntentionQueryRequest(check=check)
        ).allowed == (source == "new")


def test_a_secondary_logs_the_intentions_that_it_deletes(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    server: Any = Secondary()
    for number, source in enumerate(("old", "new"), 1):
        stored = ixn.with_hash(replace(row(source), id=str(UUID(int=number))))
        commit(IntentionReplica(server), Remote([stored], []))
    assert "old => db (allow)" in caplog.text
    assert "new => db" not in caplog.text


def test_an_intention_of_another_namespace_does_not_match() -> None:
    server = Server()
    create(server, row("old"))
    match = IntentionQueryMatch("destination", [IntentionMatchEntry("other", "db")])
    assert server.handle(methods.INTENTION_MATCH, IntentionQueryRequest(match=match)).matches == [
        None
    ]


def test_an_entry_replaces_only_the_rows_of_its_own_destination() -> None:
    server: Any = Server()
    create(server, row("old"))
    entries = ONLY_NEW, ONLY_NEW | {"Name": "api"}, {"Kind": "service-defaults", "Name": "db"}
    assert [has_rows(server, from_map(each)) for each in entries] == [True, False, False]
