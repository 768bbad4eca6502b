"""The migration from rows to entries, and datacenters that have gone through it."""

import asyncio
import random
from copy import replace
from itertools import product
from typing import Any
from uuid import UUID

import pytest
from msgspec import UNSET

from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.mesh.intentions.entries import as_entries, intentions_of
from proconsul.domain.mesh.requests import IntentionMatchEntry
from proconsul.mesh.intentions.migration import migrate
from proconsul.rpc import methods
from proconsul.state import restore
from proconsul.state.fsm import Fsm
from proconsul.util.steps import run_to_completion
from tests.support.access import deciding
from tests.support.replication_support import Datacenter, federated
from tests.support.replication_support import both_ways as both_ways  # noqa: PLC0414 - a fixture

pytestmark = pytest.mark.virtual_time


KIND = "service-intentions"
WEB = {"Name": "web", "Permissions": [{"Action": "allow", "HTTP": {"PathPrefix": "/"}}]}


def decision(ranked: ixn.Ranked, source: str, to: str) -> bool | None:
    rows = ranked.matching(ixn.MATCH_DESTINATION, IntentionMatchEntry("default", to))
    row = deciding(rows, source)
    return row.allows_everything if row else None


def listed(server: Datacenter | Fsm) -> dict[str, ixn.Intention]:
    return {
        row.source_name: row for row in run_to_completion(server.store.intentions.all()).value.all
    }


async def with_both_forms(server: Datacenter) -> None:
    await server.deny("old", "db")
    await server.write("service-defaults", "db", Protocol="http")
    if server.store.intentions.is_migrated:
        await server.write(KIND, "db", Sources=[WEB])
    else:  # as 0.2.0 did
        entry = from_map({"Kind": KIND, "Name": "db", "Sources": [WEB]}).normalize()
        await server.apply(MessageType.SERVICE_INTENTIONS, ConfigEntryRequest("upsert", "", entry))


@pytest.mark.parametrize("names", ["ab*", "aA*"])
def test_entries_decide_as_the_rows_did_or_deny_for_other_spellings(names: str) -> None:
    rng = random.Random(1)
    sides = [*product(["default"], names), ("*", "*"), ("other", "a")]
    for _ in range(400):
        drawn = (
            ixn.Intention(str(UUID(int=n)), "", *rng.choice(sides), *rng.choice(sides), "", action)
            for n, action in enumerate(rng.choices(["allow", "deny"], k=6))
        )
        rows = {row.sides: row for row in map(ixn.completed, drawn)}.values()
        sources = [row for entry in as_entries(rows, []) for row in intentions_of(entry)]
        before = ixn.Ranked(rows)
        after = ixn.Ranked(sources, is_migrated=True)
        for pair in product("aAbc" if "A" in names else "abc", repeat=2):
            old = decision(before, *pair)
            new = decision(after, *pair)
            assert old == new or ("A" in names and (old is True or new is False)), (pair, rows)


@pytest.mark.usefixtures("both_ways")
async def test_no_denial_lapses_while_both_datacenters_migrate_under_writes() -> None:
    async with federated() as pair:
        primary: Any = pair.primary
        await with_both_forms(primary)
        await pair.converged()
        old = listed(primary)["old"]
        seen: list[set[str]] = []
        pair.on_commit = lambda server: seen.append(set(listed(server)))

        async def write(number: int) -> None:
            await asyncio.sleep(number / 50)
            async with primary.shared_writes.admit():
                await primary.deny(f"s{number}", "db")

        await asyncio.gather(write(0), migrate(primary), *map(write, range(1, 10)))
        await pair.converged()
        assert all(names >= {"old", "web"} for names in seen)
        assert pair.secondary.store.intentions.is_migrated
        found = listed(pair.secondary)
        assert (len(found), found["old"].id, found["old"].created_at_ns) == (
            12,
            old.id,
            old.created_at_ns,
        )


async def test_a_snapshot_looks_migrated_to_consul_but_not_to_us(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with federated() as pair:
        await with_both_forms(pair.primary)
        ours = Fsm()
        consul = Fsm()
        snapshot = pair.primary.backup()[1]
        ours.restore(snapshot)
        assert list(ours.snapshot()) == snapshot
        assert not ours.store.metadata.has_rows()
        monkeypatch.setattr(restore, "original_record", lambda record: record)
        consul.restore(snapshot)
        assert consul.store.intentions.is_migrated
        assert listed(consul).keys() == listed(pair.primary).keys() == {"old", "web"}
        # Consul's leader goes on from its own view.
        other = from_map({"Kind": KIND, "Name": "api"})
        await pair.primary.apply(MessageType.CONFIG_ENTRY, ConfigEntryRequest("delete", "", other))
        assert listed(pair.primary) == listed(consul)


async def test_a_secondary_of_consul_gets_rows_as_entries_and_only_its_kinds() -> None:
    async with federated() as pair:
        await with_both_forms(pair.primary)
        await pair.primary.deny("new", "db")
        response = await pair.primary.rpc(methods.CONFIG_ENTRY_LIST_ALL, kinds=[KIND])
        (entry,) = response.entries
        assert {source.name for source in entry.sources} == {"old", "web", "new"}
        assert entry.modify_index == response.index == pair.primary.index


@pytest.mark.usefixtures("both_ways")
async def test_a_source_that_was_created_again_is_copied() -> None:
    async with federated() as pair:
        primary: Any = pair.primary
        await migrate(primary)
        await primary.write(KIND, "db", Sources=[{"Name": "web", "Action": "allow"}])
        await pair.converged()
        await pair.secondary.stop()
        await primary.delete(KIND, "db")
        await primary.deny("web", "db")
        await pair.secondary.start()
        await asyncio.sleep(5)
        assert (listed(pair.secondary)["web"].action, pair.secondary.problems()) == ("deny", {})


async def test_permissions_deny_and_are_reported_until_their_protocol_arrives() -> None:
    async with federated() as pair:
        primary: Any = pair.primary
        await migrate(primary)
        await pair.secondary.stop()
        await with_both_forms(primary)
        async with asyncio.TaskGroup() as tasks:
            loops = [tasks.create_task(pair.secondary.loops["intentions"].run())]
            await asyncio.sleep(5)
            web = listed(pair.secondary)["web"]
            problem = pair.secondary.problems()["intentions"]
            loops.append(tasks.create_task(pair.secondary.loops["config-entries"].run()))
            await asyncio.sleep(10)
            assert (web.action, bool(web.permissions)) == ("deny", False)
            assert "incompatible with L7" in problem
            assert listed(pair.secondary)["web"].permissions
            assert "intentions" not in pair.secondary.problems()
            for loop in loops:
                loop.cancel()


@pytest.mark.usefixtures("both_ways")
async def test_permissions_with_an_inherited_protocol_survive() -> None:
    async with federated() as pair:
        primary: Any = pair.primary
        await with_both_forms(primary)
        await primary.write("proxy-defaults", "global", Config={"protocol": "http"})
        await primary.write("service-defaults", "db")
        await migrate(primary)
        await pair.converged()
        assert listed(pair.secondary)["web"].permissions


def test_an_empty_namespace_in_a_query_is_the_default_one() -> None:
    row = ixn.completed(ixn.Intention(source_name="web", destination_name="db", action="deny"))
    assert ixn.Ranked([row]).matching(ixn.MATCH_DESTINATION, IntentionMatchEntry("", "db")) == [row]
    assert deciding([row], "web") is row
    assert not row.allows_everything


@pytest.mark.usefixtures("both_ways")
async def test_entries_arrive_whole_through_a_server_of_consul_that_forwards() -> None:
    async with federated() as pair:
        primary: Any = pair.primary
        secondary: Any = pair.secondary
        await secondary.stop()
        await with_both_forms(primary)
        await migrate(primary)
        send = secondary.call_datacenter

        def forward(method: Any, datacenter: str, request: Any) -> Any:
            if method == methods.INTENTION_LIST:
                request = replace(request, stored_intentions=UNSET, legacy=False)
            return send(method, datacenter, request)

        secondary.call_datacenter = forward
        await secondary.start()
        await pair.converged()
