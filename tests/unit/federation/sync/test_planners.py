"""The commands by which a site stores the primary's tokens, config entries and intentions."""

from copy import replace
from typing import Any
from unittest import mock

import pytest
from msgspec import Raw

from proconsul.domain.acl.requests import ACLTokenBatchSetRequest
from proconsul.domain.acl.types import (
    TOKEN_ANONYMOUS_ID,
    ACLTemplatedPolicy,
    ACLTemplateVariables,
    ACLToken,
)
from proconsul.domain.base import encode, raw_bytes, raw_time
from proconsul.domain.enrolment.grants import branch_mark
from proconsul.domain.federation.sync import RowKind
from proconsul.domain.federation.token_ledger import token_row
from proconsul.domain.kv.sharing import SharedRow
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.keys import key_of
from proconsul.domain.mesh.config_entries.kinds import ConfigEntry
from proconsul.domain.mesh.intentions.types import Intention
from proconsul.federation.sync.acl_plan import AclPlanner
from proconsul.federation.sync.acl_rows import live_value
from proconsul.federation.sync.branch_rows import WithSecret
from proconsul.federation.sync.config_plan import ConfigPlanner
from proconsul.federation.sync.config_rows import MIGRATED, ConfigReader, encode_entry, row_key
from proconsul.federation.sync.plan import Plan, TreeDifference
from proconsul.federation.sync.tree import StoredTree, empty_tree
from proconsul.mesh.intentions.migration import migrate
from proconsul.state.sorted_rows import SortedRows
from proconsul.util.steps import run_to_completion
from tests.support.listed_machines import leader_with
from tests.support.trust_values import machine

ID = "aaaaaaaa-0000-4000-8000-000000000001"
TOKEN = ACLToken(ID, "secret", raw_create_time=raw_time(10**18))
WEB = machine("web", "dc1", "client")
OF_MACHINE = WEB, token_row(WEB, "dns", "secret", ID)


def trees(rows: dict[str, bytes]) -> dict[RowKind, StoredTree]:
    shared = [SharedRow(key, 0, raw_bytes(value)) for key, value in rows.items()]
    parts = {kind: [row for row in shared if row.key.startswith(kind.prefix)] for kind in RowKind}
    empty: StoredTree = empty_tree(SortedRows())
    return {kind: run_to_completion(empty.patched((), part)) for kind, part in parts.items()}


def difference(local: dict[str, bytes], received: dict[str, bytes]) -> TreeDifference:
    return TreeDifference(trees(local), trees(received))


def token_rows(*tokens: ACLToken) -> dict[str, bytes]:
    rows = {}
    for token in tokens:
        value = WithSecret(token.secret_id, Raw(encode(token)))
        rows[RowKind.TOKENS.prefix + token.accessor_id] = encode(value)
        rows[RowKind.LIVE_TOKENS.prefix + token.accessor_id] = live_value(token)
    return rows


def deleted(plan: Plan) -> list[str]:
    return [name for command in plan.commands for name in command.deleted]


@pytest.mark.parametrize(
    ("known", "in_primary", "is_deleted"),
    [
        ((), [], True),
        ((), [replace(TOKEN, description="edited")], False),
        ((), [replace(TOKEN, raw_create_time=raw_time(2 * 10**18))], True),
        (OF_MACHINE, [], False),
    ],
    ids=["deleted", "edited", "a successor has its accessor", "lost by the primary"],
)
async def test_only_a_token_that_the_primary_has_deleted_goes_before_a_state_is_complete(
    known: tuple[Any, ...], in_primary: list[ACLToken], is_deleted: bool
) -> None:
    planner = AclPlanner(await leader_with(*known))
    plan = planner.plan_urgent(difference(token_rows(TOKEN), token_rows(*in_primary)))
    assert deleted(run_to_completion(plan)) == [ID] * is_deleted


async def test_the_anonymous_token_is_never_deleted() -> None:
    local = token_rows(TOKEN, ACLToken(TOKEN_ANONYMOUS_ID, "anonymous"))
    plan = AclPlanner(await leader_with()).plan(difference(local, {}))
    assert deleted(run_to_completion(plan)) == [ID]


@pytest.mark.parametrize(
    ("known", "in_primary", "is_offered"),
    [
        (OF_MACHINE, [], True),
        (OF_MACHINE, [replace(TOKEN, description="edited")], False),
        ((), [], False),
    ],
)
async def test_only_a_lost_token_of_a_machine_is_offered_to_the_primary_and_only_once(
    known: tuple[Any, ...], in_primary: list[ACLToken], is_offered: bool
) -> None:
    site = await leader_with(*known)
    await site.apply(MessageType.ACL_TOKEN_SET, ACLTokenBatchSetRequest([TOKEN]))
    site.call = mock.AsyncMock(return_value=True)
    planner = AclPlanner(site)
    changes = difference(token_rows(TOKEN), token_rows(*in_primary))
    assert await planner.prepare(changes, "") != is_offered
    assert await planner.prepare(changes, "")
    assert site.call.await_count == is_offered


def entry(kind: str, name: str, **fields: Any) -> ConfigEntry:
    return from_map({"Kind": kind, "Name": name, **fields}).normalize()


MARK = branch_mark("dc1")
OWN = entry("service-defaults", "db", Protocol="http", Meta=MARK)
ALL_HTTP = entry("proxy-defaults", "global", Config={"protocol": "http"})
FAILOVER = entry("service-resolver", "db", Failover={"*": {"Service": "spare"}})
"""It needs the same protocol for `db` and `spare`."""
PERMISSION = {"Action": "allow", "HTTP": {"PathExact": "/admin"}}
BY_PATH = entry("service-intentions", "db", Sources=[{"Name": "web", "Permissions": [PERMISSION]}])
SINGLE = Intention(
    id=ID,
    source_name="web",
    destination_name="db",
    action="deny",
    source_namespace="default",
    destination_namespace="default",
)


def config_rows(*rows: ConfigEntry | Intention) -> dict[str, Any]:
    values = {}
    for row in rows:
        if isinstance(row, Intention):
            values[row_key(RowKind.INTENTIONS, row.destination_name, row.id)] = encode(row)
        elif row.kind == "service-intentions":
            values[row_key(RowKind.INTENTIONS, row.name, "")] = encode_entry(row)
        else:
            values[row_key(RowKind.ENTRIES, *key_of(row))] = encode_entry(row)
    return values


async def site_with(*, is_migrated: bool) -> Any:
    site = await leader_with()
    if is_migrated:
        await migrate(site)
    return site


def planner_of(site: Any, *stored: ConfigEntry) -> ConfigPlanner:
    site.store.tables.config_entries.update({key_of(row): row for row in stored})
    return ConfigPlanner(site, ConfigReader(site, serves_branches=False))


def planned(planner: ConfigPlanner, local: list[Any], received: list[Any]) -> Plan:
    return run_to_completion(planner.plan(difference(config_rows(*local), config_rows(*received))))


@pytest.mark.parametrize(
    ("stored", "central", "is_deleted"),
    [
        (OWN, [], False),
        (OWN, [ALL_HTTP, FAILOVER], False),
        (OWN, [FAILOVER], True),
        (replace(OWN, meta=branch_mark("other")), [], True),
        (entry("service-resolver", "db", Meta=MARK), [], True),
    ],
)
async def test_a_branch_keeps_only_its_own_protocols_that_fit_the_primarys_entries(
    stored: ConfigEntry, central: list[ConfigEntry], is_deleted: bool
) -> None:
    site = await leader_with()
    site.confine()
    plan = planned(planner_of(site, stored, *central), [stored, *central], central)
    assert deleted(plan) == [f"{stored.kind}/db"] * is_deleted


@pytest.mark.parametrize(
    ("later", "is_overridden"),
    [
        ([ALL_HTTP, FAILOVER], False),
        ([ALL_HTTP, FAILOVER, entry("service-defaults", "new")], False),
        ([ALL_HTTP, FAILOVER, entry("service-defaults", "db", Protocol="http")], True),
        ([FAILOVER], True),
    ],
)
async def test_a_kept_protocol_is_checked_again_after_a_write_or_a_deletion_in_the_primary(
    later: list[ConfigEntry], is_overridden: bool
) -> None:
    site = await leader_with()
    site.confine()
    stored = [OWN, ALL_HTTP, FAILOVER]
    planner = planner_of(site, *stored)
    assert not planned(planner, stored, [ALL_HTTP, FAILOVER]).warnings
    assert len(planned(planner, stored, later).warnings) == is_overridden


@pytest.mark.parametrize("is_migrated", [False, True])
async def test_a_site_migrates_its_intentions_only_after_the_primary(is_migrated: bool) -> None:
    site = await site_with(is_migrated=False)
    await planner_of(site).prepare(difference({}, {MIGRATED: b""} if is_migrated else {}), "")
    assert site.store.tables.intentions_migrated == is_migrated


async def test_a_migrated_site_stores_a_single_intention_as_an_entry() -> None:
    site = await site_with(is_migrated=True)
    (command,) = planned(planner_of(site), [], [SINGLE]).commands
    assert [(row.name, row.action) for row in command.request.entry.sources] == [("web", "deny")]


@pytest.mark.parametrize("is_migrated", [False, True])
async def test_a_source_without_its_protocol_becomes_a_denial_if_the_state_would_refuse_it(
    is_migrated: bool,
) -> None:
    site = await site_with(is_migrated=is_migrated)
    plan = planned(planner_of(site), [], [BY_PATH])
    assert [command.subject for command in plan.commands] == ["service-intentions/db"]
    assert len(plan.denials) == is_migrated


async def test_all_intentions_are_checked_again_when_the_default_protocol_changes() -> None:
    site = await site_with(is_migrated=True)
    plan = planned(planner_of(site, ALL_HTTP, BY_PATH), [ALL_HTTP, BY_PATH], [BY_PATH])
    assert len(plan.denials) == 1


@pytest.mark.parametrize(("action", "shown"), [("deny", "deny"), ("", "permissions")])
async def test_an_intention_is_deleted_before_another_one_takes_its_services(
    action: str, shown: str
) -> None:
    old = replace(SINGLE, id=ID.replace("a", "b"), action=action)
    plan = planned(planner_of(await leader_with()), [old], [SINGLE])
    assert [command.deleted for command in plan.commands] == [(f"web => db ({shown})",), ()]


async def test_a_token_that_only_its_encoding_tells_apart_is_not_written_again() -> None:
    """A primary of 0.5.0 sends the empty variables that a leader of ours has stored there."""
    token = replace(TOKEN, templated_policies=[ACLTemplatedPolicy("builtin/dns")])
    received = token_rows(token)
    as_nil = b"TemplateVariables\xc0"
    empty = b"TemplateVariables" + encode(ACLTemplateVariables())
    local = {key: value.replace(empty, as_nil) for key, value in received.items()}
    assert local != received
    planner = AclPlanner(await leader_with())
    assert not run_to_completion(planner.plan(difference(local, received))).commands
    edited = token_rows(replace(token, description="edited"))
    assert run_to_completion(planner.plan(difference(local, edited))).commands
