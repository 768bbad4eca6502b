"""The command of `config apply`: its conditions, its final state, and its trace in snapshots.

The docstring of `gitops` has the design.
"""

from itertools import chain
from pathlib import Path
from typing import Any

import pytest

from proconsul.compat.releases import CONSUL_1_8
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.directories import EntryClaim
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.transaction import EntryTransaction, TransactionChange
from proconsul.state import directories
from proconsul.state.directories import stored_records
from proconsul.state.errors import StateError
from proconsul.state.portability import unshareable
from proconsul.state.restore import split_records
from proconsul.util.steps import run_to_completion
from tests.support.edge_entries import Json, protocol
from tests.support.gitops.desk import Desk


@pytest.fixture
def desk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Desk:
    return Desk(tmp_path, monkeypatch)


def split_between(*subsets: str) -> list[Json]:
    filters = {name: {"Filter": f"Service.Meta.version == {name}"} for name in subsets}
    splits = [{"Weight": 100 / len(subsets), "ServiceSubset": name} for name in subsets]
    return [
        protocol("web"),
        {"Kind": "service-resolver", "Name": "web", "Subsets": filters},
        {"Kind": "service-splitter", "Name": "web", "Splits": splits},
    ]


def upsert(entry: Json, **fields: Any) -> TransactionChange:
    typed = from_map(entry).normalize()
    claim = EntryClaim(typed.KIND, typed.name, "digest")
    return TransactionChange("upsert", typed.KIND, typed.name, entry=typed, claim=claim, **fields)


async def propose(
    desk: Desk, *changes: TransactionChange, directory: str = "a", revision: str = ""
) -> Any:
    """Bypasses the leader's checks, as a write does that comes between them and the command."""
    command = EntryTransaction(
        directory=directory, revision=revision, next_revision="next", changes=changes
    )
    return await desk.primary.context.apply(MessageType.ENTRY_TRANSACTION, command)


async def test_a_resolver_and_its_splitter_change_their_subsets_with_one_command(
    desk: Desk,
) -> None:
    await desk.order(*split_between("v1", "v2"))
    index = desk.primary.context.index
    assert len(await desk.order(*split_between("v2", "v3"))) == 2
    assert desk.primary.context.index == index + 1


async def test_the_same_command_replaces_the_rows_of_a_destination(desk: Desk) -> None:
    row = {"SourceName": "old", "DestinationName": "db", "Action": "allow"}
    await desk.primary.send("POST", "/v1/connect/intentions", row)
    await desk.run("export")
    context = desk.primary.context
    index = context.index
    sources = [{"Name": "new", "Action": "allow"}]
    await desk.order({"Kind": "service-intentions", "Name": "db", "Sources": sources})
    assert context.index == index + 1
    assert not context.store.tables.rows_to("db")


async def test_rows_in_two_spellings_are_not_replaced_unseen(desk: Desk) -> None:
    for source, name, action in (("web", "db", "allow"), ("app", "DB", "deny")):
        row = {"SourceName": source, "DestinationName": name, "Action": action}
        await desk.primary.send("POST", "/v1/connect/intentions", row)
    await desk.run("export")
    desk.hold([protocol("web")])
    assert "another case of letters" in await desk.refused("apply -prune")


async def test_the_state_machine_makes_no_change_if_the_final_state_is_invalid(desk: Desk) -> None:
    defaults, _, splitter = split_between("v1", "v2")
    with pytest.raises(StateError, match="does not have a subset named"):
        await propose(desk, upsert(defaults), upsert(splitter))
    assert not desk.primary.state()
    assert not stored_records(desk.primary.context.store.tables)


@pytest.mark.parametrize("stale", ["revision", "modify_index", "owner", None])
async def test_the_state_machine_checks_every_condition(desk: Desk, stale: str | None) -> None:
    await propose(desk, upsert(protocol("web")))
    conditions = {"revision": "next", "modify_index": desk.primary.context.index, "owner": "a"}
    conditions.pop(stale or "", None)
    revision = conditions.pop("revision", "")
    changes = upsert(protocol("db")), upsert(protocol("web", "grpc"), **conditions)
    assert await propose(desk, *changes, revision=revision) is (stale is None)
    assert len(desk.primary.state()) == (1 if stale else 2)


async def test_empty_records_make_way_for_a_new_directory_and_others_do_not(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(directories, "DIRECTORIES_MAX", 2)
    await propose(desk, upsert(protocol("web")))
    taken = upsert(protocol("web"), owner="a", modify_index=desk.primary.context.index)
    await propose(desk, taken, directory="b")
    await propose(desk, upsert(protocol("db")), directory="c")
    assert list(stored_records(desk.primary.context.store.tables)) == ["b", "c"]
    with pytest.raises(StateError, match="at most 2 directories"):
        await propose(desk, upsert(protocol("other")), directory="d")


async def test_a_new_service_never_gets_the_virtual_ip_of_a_deleted_one(desk: Desk) -> None:
    await desk.primary.follow_consul_1_16()
    addresses = desk.primary.context.store.tables.virtual_ips
    await desk.order(protocol("old"), protocol("kept"))
    before = {key: bytes(row.raw_ip) for key, row in addresses.items()}
    await desk.order({"Kind": "service-resolver", "Name": "kept"})
    await desk.order({"Kind": "service-resolver", "Name": "kept"}, protocol("new"))
    assert bytes(addresses["", "kept"].raw_ip) == before["", "kept"]
    assert bytes(addresses["", "new"].raw_ip) not in before.values()


@pytest.mark.parametrize(
    ("change", "error"),
    [
        ({"Op": "patch"}, "Op must be"),
        ({"Kind": "other"}, "does not have this kind"),
        ({"Entry": protocol("web")}, "required with the Op upsert"),
        ({"Op": "upsert", "Entry": protocol("db")}, "the same Kind and Name"),
        ({"Claim": {"Kind": "service-intentions", "Name": "web"}}, "the same Kind and Name"),
        ({"Speed": 1}, "invalid key"),
    ],
)
async def test_a_malformed_change_is_refused(desk: Desk, change: Json, error: str) -> None:
    changes = [{"Op": "keep", "Kind": "service-defaults", "Name": "web"} | change]
    body = {"Directory": "a", "Changes": changes}
    response = await desk.primary.send("PUT", "/v1/internal/config/transaction", body)
    assert response.status == 400
    assert error in response.body.decode()


async def test_a_record_goes_back_with_its_entries_in_a_restore(desk: Desk) -> None:
    fsm = desk.primary.context.fsm
    await desk.order(protocol("web"), protocol("old"))
    snapshot = list(fsm.snapshot())
    files = protocol("web", "grpc"), protocol("new")
    changes = await desk.order(*files)
    fsm.restore(snapshot)
    assert await desk.order(*files) == changes


async def test_a_record_leaves_nothing_in_a_snapshot_that_consul_1_8_cannot_read(
    desk: Desk,
) -> None:
    await desk.order(protocol("web"))
    context = desk.primary.context
    _header, *records = chain.from_iterable(split_records(context.fsm.snapshot()))
    types = {record[0] for record in records}
    assert MessageType.CONNECT_CA_PROVIDER_STATE in types
    assert max(types) <= MessageType.FEDERATION_STATE
    assert run_to_completion(unshareable(context.store.tables, CONSUL_1_8)) is None


async def test_a_prefix_is_compared_with_those_of_all_other_entries(desk: Desk) -> None:
    wide = {"Kind": "shared-keys", "Name": "wide", "Prefix": "a/", "Datacenters": ["*"]}
    narrow = wide | {"Name": "narrow", "Prefix": "a/b/"}
    await desk.order(wide)
    desk.hold([wide, narrow])
    assert 'overlaps with "a/" of shared-keys/wide' in await desk.refused("apply -prune")
    assert "Create the shared-keys narrow" in await desk.order(narrow, flags="-yes")
