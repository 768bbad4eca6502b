"""Which entries a directory may change or delete, and what counts as somebody else's change.

The docstring of `gitops` has the design.
"""

import json
import os
import shutil
import time
from pathlib import Path

import pytest

from proconsul.domain.enrolment.grants import MANAGED_BY
from proconsul.domain.mesh.edge.published import AUTHOR, MARK
from proconsul.gitops.identity import origin_of
from tests.support.edge_entries import Json, protocol
from tests.support.gitops.desk import Desk, lose_response
from tests.support.simulation.commands import block_on

DISCONNECT = {"proconsul-disconnect-1": '["","a","b"]'}


@pytest.fixture
def desk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Desk:
    return Desk(tmp_path, monkeypatch)


def allowing(destination: str, *sources: str) -> Json:
    rows = [{"Name": name, "Action": "allow"} for name in sources]
    return {"Kind": "service-intentions", "Name": destination, "Sources": rows}


async def allow(desk: Desk, source: str, destination: str, description: str = "") -> None:
    target = f"/v1/connect/intentions/exact?source={source}&destination={destination}"
    body = {"Action": "allow", "Description": description}
    assert (await desk.primary.send("PUT", target, body)).status == 200


async def revoke(desk: Desk, source: str, destination: str) -> None:
    target = f"/v1/connect/intentions/exact?source={source}&destination={destination}"
    assert (await desk.primary.send("DELETE", target)).status == 200


def callers(desk: Desk, destination: str) -> set[str]:
    entry = desk.primary.state().get(("service-intentions", destination), {})
    return {source["Name"] for source in entry.get("Sources", ())}


def names(desk: Desk) -> set[str]:
    return {name for _, name in desk.primary.state()}


def make_checkout(top: Path, remote: str) -> Path:
    (top / ".git/objects").mkdir(parents=True)
    (top / ".git/HEAD").write_text("ref: refs/heads/main\n")
    (top / ".git/config").write_text(
        f'[core]\n\tbare = false\n[remote "origin"]\n\turl = {remote}\n'
    )
    return top


@pytest.mark.parametrize("exported", [[], ["web"]])
async def test_a_source_that_was_deleted_by_hand_is_not_allowed_again(
    desk: Desk, exported: list[str]
) -> None:
    for source in exported:
        await allow(desk, source, "db")
    await desk.run("export")
    await desk.order(allowing("db", *exported, "vendor"))
    await revoke(desk, "vendor", "db")
    output = await desk.refused("apply")
    assert "since it was exported or applied" in output
    assert "copy them into the files" in output
    assert "-take-over" not in output
    assert "needs -force" in (await desk.run("diff", 1)).output
    await desk.run("apply -force")
    assert callers(desk, "db") == {*exported, "vendor"}


async def test_an_entry_that_was_deleted_after_the_export_is_not_created_again(desk: Desk) -> None:
    await allow(desk, "vendor", "db")
    await desk.run("export")
    await revoke(desk, "vendor", "db")
    assert "db was deleted since" in await desk.refused("apply")


async def test_one_conflict_stops_all_changes_until_the_files_agree(desk: Desk) -> None:
    await desk.order(allowing("db", "web"))
    await allow(desk, "backup", "db")
    desk.hold([allowing("db", "web"), protocol("new")])
    await desk.refused("apply")
    assert await desk.order(allowing("db", "backup", "web"), protocol("new")) == [
        "Create the service-defaults new"
    ]
    await desk.order(allowing("db", "web"))
    assert callers(desk, "db") == {"web"}


async def test_undoing_an_urgent_change_ends_its_conflict(desk: Desk) -> None:
    await desk.order(allowing("db", "vendor", "web"))
    await revoke(desk, "vendor", "db")
    await allow(desk, "vendor", "db")
    await desk.order(allowing("db", "web"))
    assert callers(desk, "db") == {"web"}


async def test_an_export_has_seen_an_urgent_change_until_the_next_apply(desk: Desk) -> None:
    await desk.order(allowing("db", "web"))
    await allow(desk, "backup", "db")
    await desk.run("export")
    await desk.order(allowing("db", "backup", "web", "vendor"))
    await revoke(desk, "vendor", "db")
    await desk.refused("apply")


@pytest.mark.parametrize("has_applied", [False, True])
async def test_prune_deletes_what_was_exported_unless_it_has_changed(
    desk: Desk, has_applied: bool
) -> None:
    await allow(desk, "web", "db")
    await allow(desk, "web", "cache")
    await desk.run("export")
    await allow(desk, "backup", "db")
    desk.hold([protocol("web")])
    if has_applied:
        assert "only -prune deletes them" in (await desk.run("apply")).output
    assert "db has changed since" in await desk.refused("apply -prune")
    await revoke(desk, "backup", "db")
    await desk.run("apply -prune")
    assert names(desk) == {"web"}


async def test_prune_deletes_only_what_the_record_lists(desk: Desk) -> None:
    await desk.primary.write(protocol("adopted"))
    await desk.order(protocol("adopted"), protocol("written"))
    await desk.primary.write(protocol("by-hand"))
    desk.hold([protocol("kept")])
    assert "service-defaults by-hand" in (await desk.run("apply -prune")).output
    assert names(desk) == {"by-hand", "kept"}
    await desk.primary.write(protocol("written"))
    await desk.run("apply -prune")
    assert "written" in names(desk)


async def test_an_entry_of_no_directory_is_drift_only_for_a_complete_one(
    desk: Desk, tmp_path: Path
) -> None:
    await desk.run("export")
    complete = desk.root
    desk.root = tmp_path / "team"
    desk.root.mkdir()
    await desk.order(protocol("web"))
    await allow(desk, "*", "*")
    await desk.run("diff -prune")
    desk.root = complete
    output = (await desk.run("diff", 1)).output
    assert "service-intentions * belongs to no directory" in output
    assert "web" not in output
    await desk.run("apply -prune -yes -force")
    assert callers(desk, "*") == {"*"}
    await desk.run("export")
    await desk.run("diff")


async def test_what_our_commands_write_is_no_drift_and_outlasts_every_change(desk: Desk) -> None:
    await allow(desk, "app", "web")
    await desk.run("export")
    await desk.primary.write(protocol("added") | {"Meta": MANAGED_BY})
    await desk.primary.write({"Kind": "mesh", "Meta": DISCONNECT})
    for destination in ("web", "shop"):
        await allow(desk, "edge", destination, AUTHOR)
    await desk.run("diff -prune")
    mesh = {"Kind": "mesh", "ValidateClusters": True}
    await desk.order(allowing("web", "other"), allowing("shop", "app"), mesh)
    assert (callers(desk, "web"), callers(desk, "shop")) == ({"edge", "other"}, {"edge", "app"})
    await revoke(desk, "edge", "shop")
    await desk.run("diff -prune")
    await desk.order(flags="-yes")
    assert callers(desk, "web") == {"edge"}
    assert names(desk) == {"web", "added", "mesh"}
    assert desk.primary.state()["mesh", "mesh"]["Meta"] == DISCONNECT
    await desk.run("diff -prune")


@pytest.mark.parametrize("meta", [{}, MANAGED_BY, MARK])
async def test_an_entry_of_somebody_else_is_replaced_only_by_force(desk: Desk, meta: Json) -> None:
    await desk.primary.write(protocol("web") | {"Meta": meta})
    desk.hold([protocol("web", "grpc")])
    assert "add -force" in await desk.refused("apply")
    await desk.run("apply -force")
    assert await desk.order(protocol("web")) == ["Change the service-defaults web"]


async def test_two_directories_with_one_name_keep_their_entries_apart(
    desk: Desk, tmp_path: Path
) -> None:
    first = desk.root
    await desk.order(protocol("web"), protocol("db"))
    desk.root = tmp_path / "other/policy"
    desk.root.mkdir(parents=True)
    await desk.order(protocol("shop"))
    assert names(desk) == {"web", "db", "shop"}
    desk.hold([protocol("shop"), protocol("db")])
    output = await desk.refused("apply")
    assert f"from {first}" in output
    assert "-take-over moves" in output
    await desk.run("apply -take-over")
    desk.root = first
    assert await desk.order(protocol("web")) == []


async def test_moving_an_entry_to_another_directory_undoes_no_urgent_change(
    desk: Desk, tmp_path: Path
) -> None:
    await desk.order(allowing("db", "vendor", "web"))
    await revoke(desk, "vendor", "db")
    desk.root = tmp_path / "other"
    desk.root.mkdir()
    desk.hold([allowing("db", "vendor", "web")])
    assert ", and has changed since" in await desk.refused("apply")
    assert "db has changed since" in await desk.refused("apply -take-over")
    await desk.order(allowing("db", "web"), flags="-take-over")


@pytest.mark.parametrize("applied", [[], ["web"]])
async def test_an_export_that_waits_for_its_merge_outlasts_other_applies(
    desk: Desk, tmp_path: Path, applied: list[str]
) -> None:
    await desk.run("export")
    files = [allowing("db", source) for source in applied]
    await desk.order(protocol("web"), *files)
    main = desk.root
    await allow(desk, "vendor", "db")
    desk.root = branch = shutil.copytree(main, tmp_path / "branch")
    await desk.run("export")
    desk.root = main
    desk.hold([protocol("web", "grpc")])
    await desk.run("apply")
    await revoke(desk, "vendor", "db")
    shutil.copy(branch / ".directory", main)
    desk.hold([protocol("web", "grpc"), allowing("db", *applied, "vendor")])
    assert "since it was exported" in await desk.refused("apply")


async def test_an_export_that_has_been_applied_never_counts_again(desk: Desk) -> None:
    await allow(desk, "web", "db")
    await desk.run("export")
    await desk.order(protocol("web"))
    await allow(desk, "web", "db")
    await desk.run("apply -prune")
    await revoke(desk, "web", "db")
    await desk.order(protocol("web"), allowing("db", "web"))


async def test_an_export_brings_back_a_deleted_file_only_by_force(desk: Desk) -> None:
    await desk.order(allowing("db", "vendor"))
    desk.hold([])
    assert "the deleted file of the service-intentions db" in await desk.refused("export")
    assert "Wrote" in (await desk.run("export -force")).output


async def test_a_new_directory_at_the_path_of_a_moved_one_does_not_get_its_id(
    desk: Desk, tmp_path: Path
) -> None:
    desk.root = make_checkout(tmp_path / "repository", "host:infra") / "policy"
    desk.root.mkdir()
    await desk.order(protocol("web"))
    desk.root.rename(desk.root.with_name("moved"))
    desk.root.mkdir()
    desk.hold([protocol("db")])
    assert "with -owner NAME" in await desk.refused("apply -prune")
    await desk.run("apply -prune -owner=new")
    await desk.run("apply -prune")
    assert names(desk) == {"web", "db"}


async def test_a_file_with_the_protocol_of_services_add_takes_its_entry_over(desk: Desk) -> None:
    await desk.primary.write(protocol("ssh", "tcp") | {"Meta": MANAGED_BY})
    assert await desk.order(protocol("ssh", "tcp")) == ["Change the service-defaults ssh"]


@pytest.mark.parametrize("is_applied", [False, True])
async def test_a_copy_prunes_the_entries_of_its_original_only_if_that_is_confirmed(
    desk: Desk, tmp_path: Path, is_applied: bool
) -> None:
    for name in ("a", "b", "c"):
        await desk.primary.write(protocol(name))
    await desk.run("export")
    if is_applied:
        await desk.run("apply")
    original = desk.root
    desk.root = shutil.copytree(original, tmp_path / "team-b/policy")
    desk.hold(map(protocol, ("a", "b", "c", "theirs")))
    await desk.run("apply")
    desk.hold(map(protocol, ("a", "b", "theirs")))
    assert "If one is a copy" in await desk.refused("apply -prune")
    copy, desk.root = desk.root, original
    assert "service-defaults theirs" in await desk.refused("apply -prune")
    desk.root = copy
    await desk.run("apply -prune -yes")
    assert await desk.order(protocol("a"), protocol("theirs")) == ["Delete the service-defaults b"]


@pytest.mark.parametrize("has_id", [False, True])
async def test_every_checkout_of_a_repository_is_the_same_directory(
    desk: Desk, tmp_path: Path, has_id: bool
) -> None:
    first = desk.root = make_checkout(tmp_path / "laptop", "git@host:acme/infra.git") / "policy"
    first.mkdir()
    await desk.order(protocol("web"), protocol("db"))
    desk.root = make_checkout(tmp_path / "ci", "https://ci:secret@host/acme/infra") / "policy"
    shutil.copytree(first, desk.root, ignore=None if has_id else shutil.ignore_patterns(".*"))
    (desk.root / "1.json").unlink()
    os.utime(desk.root / "0.json", (time.time() + 60,) * 2)  # These repositories have no commits.
    assert "Delete the service-defaults db" in (await desk.run("apply -prune")).output


@pytest.mark.parametrize(
    ("remote", "origin"),
    [
        ("ssh://git@host:2222/Acme/infra.git/", "host/acme/infra/a/b"),
        ("https://user:p@ss@host/acme/infra.git", "host/acme/infra/a/b"),
        ("host:acme/infra", "host/acme/infra/a/b"),
        ("file:///srv/infra/.git", "/srv/infra/a/b"),
    ],
)
def test_an_origin_has_neither_the_scheme_nor_the_credentials_of_its_remote(
    tmp_path: Path, remote: str, origin: str
) -> None:
    assert origin_of(make_checkout(tmp_path, remote) / "a/b").name == origin


async def test_owner_names_a_directory_that_has_no_id(desk: Desk) -> None:
    await desk.order(protocol("web"), protocol("db"), flags="-owner=team")
    (desk.root / ".directory").unlink()
    assert len(await desk.order(protocol("web"), flags="-owner=team")) == 1
    await desk.run("diff")
    assert "already has the ID team" in await desk.refused("apply -owner=other")


@pytest.mark.parametrize("trace", ["export", "note", "note of another entry"])
async def test_the_first_apply_of_a_directory_of_release_0_3_changes_nothing_unasked(
    desk: Desk, trace: str
) -> None:
    note = {"Meta": {"proconsul-applied": "default/policy 0123456789abcdef"}}
    if trace == "export":
        (desk.root / ".exported").write_text(json.dumps(["service-defaults", "web", "0", 1]))
    await desk.primary.write(protocol("web") | (note if trace == "note" else {}))
    await desk.primary.write(protocol("other") | (note if "another" in trace else {}))
    desk.hold([protocol("web"), allowing("db", "vendor")])
    assert "db is missing" in await desk.refused("apply")
    desk.hold([protocol("web", "grpc")])
    assert "web differs" in await desk.refused("apply")
    await desk.order(protocol("web"))
    await desk.order(protocol("web", "grpc"), allowing("db", "vendor"))
    assert names(desk) == {"web", "db", "other"}
    output = (await desk.run("diff", None)).output
    assert ("applied the service-defaults other" in output) == ("another" in trace)
    assert "Meta" not in desk.primary.state()["service-defaults", "web"]


@pytest.mark.parametrize("is_pruned", [False, True])
@pytest.mark.parametrize("deleted", ["older", "newer"])
async def test_an_intention_that_is_deleted_just_before_the_transaction_stops_it(
    desk: Desk, deleted: str, is_pruned: bool
) -> None:
    for source in ("older", "newer"):
        await allow(desk, source, "db")
    await desk.run("export")
    desk.hold([protocol("web"), *([] if is_pruned else [allowing("db", "older", "newer", "c")])])
    desk.primary.before_write = lambda: block_on(revoke(desk, deleted, "db"))
    assert "db has changed since" in (await desk.run("apply -prune", 1)).output
    assert names(desk) == {"db"}
    assert len(callers(desk, "db")) == 1


async def test_an_apply_whose_response_was_lost_can_be_repeated(desk: Desk) -> None:
    desk.hold([protocol("web"), protocol("db")])
    desk.primary.after_write = lose_response
    assert "shows what still differs" in (await desk.run("apply", 1)).output
    desk.primary.after_write = lambda: None
    assert await desk.order(protocol("web")) == ["Delete the service-defaults db"]


@pytest.mark.parametrize("others", [[], ["web"]])
async def test_a_second_incident_is_a_conflict_like_the_first(
    desk: Desk, others: list[str]
) -> None:
    await desk.order(allowing("db", "vendor", *others))
    await revoke(desk, "vendor", "db")
    await desk.run("export")
    await allow(desk, "vendor", "db")
    desk.hold([allowing("db", "vendor", *others)])
    assert "Nothing to change" in (await desk.run("apply")).output
    await revoke(desk, "vendor", "db")
    assert "since it was exported or applied" in await desk.refused("apply")


async def test_an_entry_that_another_directory_has_taken_and_pruned_is_not_created_again(
    desk: Desk, tmp_path: Path
) -> None:
    await desk.order(allowing("db", "vendor"))
    first = desk.root
    desk.root = tmp_path / "security"
    desk.root.mkdir()
    await desk.order(allowing("db", "vendor"), protocol("web"), flags="-take-over")
    await desk.order(protocol("web"))
    desk.root = first
    assert "taken over by another directory, and then deleted" in await desk.refused("apply")
    await desk.order(protocol("api"))
    await desk.order(allowing("db", "web"))


async def test_repositories_without_a_remote_are_told_apart_at_one_path(
    desk: Desk, tmp_path: Path
) -> None:
    top = tmp_path / "workspace"
    for team in ("a", "b"):
        shutil.rmtree(top, ignore_errors=True)
        (make_checkout(top, "") / ".git/config").write_text("")
        desk.root = top / "policy"
        desk.root.mkdir()
        await desk.order(protocol(team))
    assert names(desk) == {"a", "b"}


async def test_what_a_file_has_taken_over_from_a_command_stays_its_own_after_a_change(
    desk: Desk,
) -> None:
    await allow(desk, "app", "web")
    await allow(desk, "edge", "web", AUTHOR)
    await desk.primary.write(protocol("api") | {"Meta": MARK})
    await desk.run("export -all")
    await desk.run("apply")
    await allow(desk, "other", "web")
    await desk.primary.write(protocol("api", "grpc") | {"Meta": MARK})
    desk.hold([allowing("web", "app", "other")])
    output = await desk.refused("apply -prune")
    assert "web has changed since" in output
    assert "api has changed since" in output
    await desk.run("apply -prune -force")
    assert (names(desk), callers(desk, "web")) == ({"web"}, {"app", "other"})


async def test_an_entry_with_a_long_name_can_be_claimed(desk: Desk) -> None:
    await allow(desk, "web", "x" * 600)
    await desk.run("export")
    await desk.run("apply")
