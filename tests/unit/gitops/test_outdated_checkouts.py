"""A checkout that lacks an applied change cannot undo it, and one that has it needs no flag."""

import os
import shutil
import time
from pathlib import Path

import pytest

from proconsul.domain.mesh.config_entries.directories import DirectoryRecord
from proconsul.state import directories
from tests.support.gitops.clones import Clone, founded
from tests.support.gitops.desk import Desk, lose_response

OLD_FILES = "lacks that change (use the newer files"
CUT = "lacks the history that would show whether it has that change"
STASHED = "may be in a stash"


@pytest.fixture
def desk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Desk:
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", os.devnull)
    return Desk(tmp_path, monkeypatch)


def record(desk: Desk) -> DirectoryRecord:
    (found,) = directories.stored_records(desk.primary.context.store.tables).values()
    return found


async def test_a_clone_that_is_behind_must_pull_before_it_applies(desk: Desk) -> None:
    ada = await founded(desk)
    bob = ada.clone("bob")
    await ada.allow("db", "web").commit().apply()
    bob.allow("mail", "web").commit()
    assert (
        f"db was changed from the commit {ada.git('rev-parse', 'HEAD')[:10]}"
        in await bob.refused("")
    )
    assert "needs -force" in (await desk.run("diff", 1)).output
    await bob.pull(ada).apply()
    assert bob.allowed() == {"api": {"web"}, "db": {"web"}, "mail": {"web"}}
    assert "Revisions" not in (bob.root / ".directory").read_text()


async def test_a_clone_that_is_behind_prunes_no_new_entry_even_after_an_apply(desk: Desk) -> None:
    ada = await founded(desk)
    bob = ada.clone("bob")
    await ada.allow("cache", "web").commit().apply()
    desk.root = bob.allow("mail", "web").commit().root
    await desk.run("apply")
    assert "cache was changed" in await bob.refused()
    await bob.apply("-force")
    assert "cache" not in bob.allowed()


async def test_a_clone_that_is_behind_does_not_create_a_deleted_entry_again(desk: Desk) -> None:
    ada = await founded(desk)
    bob = ada.clone("bob")
    await ada.allow("db").commit().apply()
    (bob.root / "db.json").rename(bob.root / "moved.json")
    assert "db was deleted from the commit" in await bob.commit().refused()


@pytest.mark.ci
async def test_an_urgent_change_that_was_copied_into_the_files_is_protected(desk: Desk) -> None:
    ada = await founded(desk)
    bob = ada.clone("bob")
    await desk.primary.send("DELETE", "/v1/connect/intentions/exact?source=vendor&destination=db")
    await ada.allow("db", "web").commit().apply()
    await bob.refused()


@pytest.mark.ci
async def test_a_revert_needs_no_flag_but_an_old_commit_does(desk: Desk) -> None:
    ada = await founded(desk)
    await ada.allow("db", "web").commit().apply()
    ada.git("checkout", "-q", "HEAD^")
    await ada.refused()
    ada.git("checkout", "-q", "-")
    ada.git("revert", "--no-edit", "HEAD")
    await ada.clone("ci").apply()
    assert ada.allowed()["db"] == {"vendor", "web"}


@pytest.mark.ci
async def test_a_change_that_was_applied_before_its_commit_is_protected(desk: Desk) -> None:
    ada = await founded(desk)
    bob = ada.clone("bob")
    await ada.allow("db", "web", "typo").allow("api").apply()
    await ada.allow("db", "web").apply()
    output = await bob.allow("mail", "web").commit().refused()
    assert "db was changed from files that were edited after" in output
    assert "api was deleted from files that were edited after" in output
    await bob.pull(ada.commit()).allow("db", "web", "mail").allow("api", "mail").commit().apply()


async def test_a_newer_clone_of_depth_1_does_not_undo_an_uncommitted_change(desk: Desk) -> None:
    ada = await founded(desk)
    bob = ada.clone("bob")
    await ada.allow("db", "web", "typo").apply()
    await ada.allow("db", "web").apply()
    await bob.allow("mail", "web").commit().clone("early", "--depth=1").refused(cause=CUT)
    bob.pull(ada.commit()).allow("db", "web", "mail").commit()
    late = bob.clone("late", "--depth=1")
    assert "`git fetch --unshallow`" in await late.refused(cause=CUT)
    late.git("fetch", "-q", "--unshallow", bob.top.as_uri())
    await late.apply()


async def test_a_newer_clone_of_depth_1_does_not_undo_a_commit_that_its_branch_lacks(
    desk: Desk,
) -> None:
    main = await founded(desk)
    ada = main.clone("laptop")
    await ada.allow("db", "web").commit().apply()
    await (
        main.allow("db", "vendor", "web", "mail")
        .commit()
        .clone("a", "--depth=1")
        .refused(cause=CUT)
    )
    ada.allow("db", "mail").commit().git("checkout", "-qb", "urgent")
    await ada.clone("b", "--depth=2").apply()
    await main.allow("mail", "web").commit().clone("c", "--depth=1").refused(cause=CUT)
    assert main.allowed()["db"] == {"mail"}


async def test_jobs_with_clones_of_depth_1_follow_their_branch_without_a_flag(desk: Desk) -> None:
    main = await founded(desk)
    await main.allow("api").commit().apply()
    await main.allow("mail", "web").commit().clone("first", "--depth=1").apply()
    main.allow("db", "web").commit().allow("api", "mail").allow("mail").commit()
    await main.clone("second", "--depth=1").apply()
    await main.allow("db", "vendor", "web").commit().clone("revert", "--depth=1").apply()
    assert main.allowed() == {"api": {"mail"}, "db": {"vendor", "web"}}


async def test_a_stash_does_not_undo_what_was_applied(desk: Desk) -> None:
    ada = await founded(desk)
    await ada.allow("db", "web").allow("api").allow("mail", "web").apply()
    ada.git("stash", "-q", "--include-untracked")
    assert (await ada.refused(cause=STASHED)).count("`git stash pop`") == 3
    ada.allow("db", "vendor", "web", "mail").allow("api", "mail").allow("mail", "db")
    assert (await ada.refused(cause=STASHED)).count("`git stash pop`") == 3
    ada.git("reset", "-q", "--hard")
    ada.git("clean", "-qf")
    ada.git("stash", "pop", "-q")
    await ada.allow("db", "mail").commit().apply()
    assert ada.allowed() == {"db": {"mail"}, "mail": {"web"}}


@pytest.mark.ci
@pytest.mark.parametrize("flags", [(), ("--depth=1",)])
@pytest.mark.parametrize("has_more", [False, True])
async def test_a_change_that_was_committed_after_its_apply_is_reverted_without_a_flag(
    desk: Desk, flags: tuple[str, ...], *, has_more: bool
) -> None:
    ada = await founded(desk)
    await ada.allow("db", "web").allow("api").allow("mail", "web").apply()
    commit = ada.commit().git("rev-parse", "HEAD")
    if has_more:
        ada.allow("cache", "web").commit()
    await ada.clone("merged", *flags).apply()
    ada.git("revert", "--no-edit", commit)
    await ada.clone("reverted", *flags).apply()
    assert ada.allowed()["db"] == {"vendor", "web"}
    assert ada.allowed().keys() - {"cache"} == {"api", "db"}


@pytest.mark.ci
async def test_an_apply_succeeds_even_if_it_cannot_record_the_later_commit(desk: Desk) -> None:
    ada = await founded(desk)
    await ada.allow("db", "web").apply()
    ada.commit()
    desk.primary.before_write = lose_response
    assert "Cannot record this commit" in (await desk.run("apply")).output
    desk.primary.before_write = lambda: None
    await ada.apply()
    revision = record(desk).revision
    await ada.apply()
    assert record(desk).revision == revision


@pytest.mark.ci
async def test_an_older_commit_with_the_same_version_does_not_end_the_protection(
    desk: Desk,
) -> None:
    ada = await founded(desk)
    older = ada.clone("older")
    await ada.allow("api", "vendor", "web").commit().apply()
    bob = ada.clone("bob")
    await ada.allow("api", "web").apply()
    await older.apply()
    await bob.refused()


@pytest.mark.ci
async def test_the_conflict_after_an_amended_commit_names_the_way_out(desk: Desk) -> None:
    ada = await founded(desk)
    await ada.allow("db", "typo").commit().apply()
    ada.allow("db", "web").git("commit", "-qa", "--amend", "--no-edit")
    assert "if that commit was amended or dropped, add -force" in await ada.refused()
    await ada.apply("-force")
    await ada.allow("db", "mail").commit().apply()


@pytest.mark.ci
@pytest.mark.parametrize("flags", [(), ("--depth=3",)])
async def test_a_squashed_branch_counts_as_merged(desk: Desk, flags: tuple[str, ...]) -> None:
    ada = await founded(desk)
    branch = ada.clone("branch")
    await branch.allow("db", "web").commit().apply()
    await ada.allow("mail", "web").commit().clone("early", *flags).refused()
    ada.allow("db", "web").commit().allow("db", "web", "mail").commit()
    await ada.clone("late", *flags).apply()


@pytest.mark.ci
@pytest.mark.parametrize("has_git", [True, False])
async def test_clones_of_depth_1_are_ordered_by_their_branch_and_times(
    desk: Desk, monkeypatch: pytest.MonkeyPatch, *, has_git: bool
) -> None:
    ada = await founded(desk)
    await ada.clone("first", "--depth=1").apply()
    older = ada.allow("db", "vendor").commit().clone("older", "--depth=1")
    newer = ada.allow("db", "web").commit().clone("newer", "--depth=1")
    newest = ada.allow("db", "mail").commit().clone("newest", "--depth=1")
    if not has_git:
        monkeypatch.setenv("PATH", "/nonexistent")
    await newer.apply()
    await older.refused()
    await newest.apply()
    assert ada.allowed()["db"] == {"mail"}


@pytest.mark.ci
async def test_files_that_each_job_generates_follow_their_commit(desk: Desk) -> None:
    source = Clone(desk, desk.root.with_name("source"))
    source.top.mkdir()
    source.git("init", "-q")
    jobs = []
    for caller in ("vendor", "web"):
        (source.top / "template").write_text(caller)
        jobs.append(source.commit().clone(caller).allow("db", caller))
        await jobs[-1].apply()
    await jobs[0].refused()


@pytest.mark.ci
async def test_a_copy_in_the_same_repository_is_outdated_but_a_moved_directory_is_not(
    desk: Desk,
) -> None:
    ada = await founded(desk)
    copy = Clone(desk, ada.top)
    copy.root = shutil.copytree(ada.root, ada.top / "copy")
    await ada.commit().allow("db", "web").commit().apply()
    await copy.refused()
    ada.root = ada.root.rename(ada.top / "moved")
    await ada.commit().allow("db", "mail").commit().apply()


async def test_outside_of_git_the_file_with_the_id_has_the_revisions(desk: Desk) -> None:
    ada = Clone(desk, desk.root.with_name("ada"))
    await ada.allow("db", "vendor", "web").apply()
    bob = Clone(desk, shutil.copytree(ada.top, ada.top.with_name("bob")))
    await ada.allow("db", "web").apply()
    await bob.allow("mail", "web").refused(cause=OLD_FILES)
    await bob.allow("db", "web").apply()
    await bob.allow("db", "vendor").apply()
    await ada.refused("", cause=OLD_FILES)
    await desk.run("export -force")
    await ada.allow("db", "mail").apply("-yes")


async def test_a_copy_of_an_export_outside_of_git_is_outdated_however_new_its_files_are(
    desk: Desk,
) -> None:
    await desk.primary.send(
        "PUT", "/v1/connect/intentions/exact?source=vendor&destination=db", {"Action": "allow"}
    )
    await desk.run("export")
    stale = Clone(desk, desk.root.with_name("stale"))
    shutil.copytree(desk.root, stale.root)
    await desk.order(flags="-yes")
    _set_times(stale, time.time() + 60)
    await stale.refused(cause=OLD_FILES)


async def test_artifacts_without_git_and_revisions_are_ordered_by_their_files(desk: Desk) -> None:
    first, second = (Clone(desk, desk.root.with_name(name)) for name in ("first", "second"))
    await first.allow("db", "web").apply("-owner=team")
    _set_times(second.allow("db", "vendor"), time.time() - 60)
    await second.refused("-owner=team", cause=OLD_FILES)
    _set_times(second, time.time() + 60)
    await second.apply("-owner=team")


def _set_times(clone: Clone, unix_s: float) -> None:
    for path in clone.root.rglob("*.json"):
        os.utime(path, (unix_s, unix_s))


async def test_a_lost_response_does_not_outdate_a_directory_outside_of_git(desk: Desk) -> None:
    ada = Clone(desk, desk.root.parent).allow("db", "vendor")
    desk.primary.after_write = lose_response
    await desk.run("apply", 1)
    desk.primary.after_write = lambda: None
    await ada.allow("db", "web").apply()


async def test_the_record_has_each_entry_once_and_only_the_last_deletions(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(directories, "DELETIONS_MAX", 1)
    ada = Clone(desk, desk.root.parent)
    await ada.allow("a", "web").allow("b", "web").allow("c", "web").apply()
    await ada.allow("b").apply()
    await ada.allow("a").apply()
    names = [[entry.name for entry in checkout.entries] for checkout in record(desk).checkouts]
    assert names == [["c"], ["a"]]
