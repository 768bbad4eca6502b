"""Outside of git, going back to an earlier version of an entry needs -force if it may give access."""

from pathlib import Path

import pytest

from proconsul.gitops.access import may_give_access
from proconsul.state import directories
from proconsul.util.refusal import Refusal
from tests.support.edge_entries import Json, protocol
from tests.support.gitops.desk import Desk

GOES_BACK = "going back may give access again"


@pytest.fixture
def desk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Desk:
    return Desk(tmp_path, monkeypatch)


def db(**actions: str) -> Json:
    rows = [{"Name": name, "Action": action} for name, action in actions.items()]
    return {"Kind": "service-intentions", "Name": "db", "Sources": rows}


OLD = db(vendor="allow", web="allow")
NEW = db(web="allow")


async def unpack(desk: Desk, *entries: Json, flags: str = "") -> None:
    """Applies an archive of files that has no `.directory`."""
    (desk.root / ".directory").unlink(missing_ok=True)
    await desk.order(*entries, flags=f"-owner=team {flags}")


@pytest.mark.parametrize("keeps_id", [False, True])
async def test_old_files_do_not_allow_a_removed_caller_again(desk: Desk, *, keeps_id: bool) -> None:
    await unpack(desk, OLD)
    await unpack(desk, NEW)
    desk.hold([OLD])
    if not keeps_id:
        (desk.root / ".directory").unlink()
    assert GOES_BACK in await desk.refused("apply -owner=team")
    assert "needs -force" in (await desk.run("diff -owner=team", 1)).output
    await unpack(desk, OLD, flags="-force")
    await unpack(desk, NEW)  # This is an earlier version too, but it takes access away.


async def test_old_files_neither_prune_a_later_denial_nor_restore_a_deleted_grant(
    desk: Desk,
) -> None:
    await unpack(desk, protocol("web"))
    await unpack(desk, protocol("web"), db(vendor="deny"))
    desk.hold([protocol("web")])
    assert GOES_BACK in await desk.refused("apply -prune")
    await unpack(desk, protocol("web"), NEW)
    await unpack(desk, protocol("web"))
    desk.hold([protocol("web"), NEW])
    assert GOES_BACK in await desk.refused("apply")


async def test_a_new_grant_and_a_return_that_gives_no_access_need_no_flag(desk: Desk) -> None:
    await unpack(desk, protocol("web"), NEW)
    await unpack(desk, protocol("web") | {"Protocol": "grpc"}, OLD)
    await unpack(desk, protocol("web"), NEW)


async def test_the_record_forgets_the_oldest_versions_and_all_beside_an_older_server(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    def count() -> int:
        return len(directories.stored_records(desk.primary.context.store.tables)["team"].superseded)

    monkeypatch.setattr(directories, "SUPERSEDED_MAX", 2)
    for name in "abcd":
        await unpack(desk, db(**{name: "allow"}))
    assert count() == 2
    desk.hold([db(c="allow")])
    assert GOES_BACK in await desk.refused("apply")
    replicas = type(desk.primary.context.replicas)
    monkeypatch.setattr(replicas, "refusal_anywhere", lambda *_: Refusal("an older server"))
    await unpack(desk, NEW)
    assert count() == 0


def exports(*peers: str) -> Json:
    return {"Services": [{"Name": "db", "Consumers": [{"Peer": peer} for peer in peers]}]}


@pytest.mark.parametrize(
    ("kind", "closed", "opened"),
    [
        ("service-intentions", db(web="deny"), db(web="allow")),
        ("service-intentions", db(web="deny", api="allow"), db(api="allow")),
        ("exported-services", exports("a"), exports("a", "b")),
        ("terminating-gateway", {}, {"Services": [{"Name": "db"}]}),
    ],
)
def test_only_one_direction_of_a_change_gives_access(kind: str, closed: Json, opened: Json) -> None:
    assert may_give_access(kind, closed, opened)
    assert not may_give_access(kind, opened, closed)


def test_routing_gives_no_access_and_all_other_changes_may() -> None:
    assert not may_give_access("service-resolver", {}, {"DefaultSubset": "v1"})
    assert may_give_access("service-defaults", {}, {"MutualTLSMode": "permissive"})
    assert may_give_access("route-policy", {"Name": "shop"}, {})
    assert may_give_access("datacenter-group", {"Datacenters": ["a"]}, {"Datacenters": ["a", "b"]})
