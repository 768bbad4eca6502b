"""Each form of a git repository is read without the program git, or is refused."""

import os
import shutil
import tarfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from proconsul.gitops.git import Repository
from tests.support.gitops.clones import REMOTE, Clone, founded
from tests.support.gitops.desk import Desk

UNREADABLE = "cannot be read"


@pytest.fixture
def desk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Desk:
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", os.devnull)
    return Desk(tmp_path, monkeypatch)


@contextmanager
def without_git() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", "/nonexistent")
        yield


def contents(top: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in (top / ".git").rglob("*") if path.is_file()}


def with_reference(ada: Clone) -> Clone:
    return ada.clone("job", f"--reference={ada.top}")


def with_delta(ada: Clone) -> Clone:
    """Git stores one of two similar commits as a delta."""
    job = ada.clone("job")
    message = " ".join(map(str, range(300)))
    job.git("commit", "-q", "--allow-empty", "-m", message)
    job.git("commit", "-q", "--allow-empty", "-m", f"{message} and more")
    job.git("repack", "-adfq")
    (index,) = job.top.glob(".git/objects/pack/*.idx")
    rows = map(str.split, job.git("verify-pack", "-v", str(index)).splitlines())
    # The row of a delta ends with its depth and its base.
    job.git("checkout", "-q", next(row[0] for row in rows if row[1] == "commit" and row[5:]))
    return job


def as_worktree(ada: Clone) -> Clone:
    ada.git("worktree", "add", "-q", "--detach", "../job")
    return Clone(ada.desk, ada.top.with_name("job"))


def filtered(ada: Clone, spec: str, name: str = "job") -> Clone:
    ada.git("config", "uploadpack.allowFilter", "true")
    return ada.clone(name, f"--filter={spec}")


@pytest.mark.parametrize(
    "check_out",
    [
        with_reference,
        with_delta,
        as_worktree,
        pytest.param(lambda ada: ada.clone("job", "--depth=1"), id="shallow"),
        pytest.param(lambda ada: filtered(ada, "tree:0"), id="partial"),
    ],
)
async def test_an_old_commit_does_not_allow_a_removed_caller_again(
    desk: Desk, check_out: Callable[[Clone], Clone]
) -> None:
    ada = await founded(desk)
    job = check_out(ada)
    await ada.allow("db", "web").commit().apply()
    for path in job.root.iterdir():  # A job of CI checks the files out after the last `apply`.
        os.utime(path, (time.time() + 60,) * 2)
    with without_git():
        await job.refused()


async def test_a_revert_needs_neither_a_flag_nor_the_program(desk: Desk) -> None:
    ada = await founded(desk)
    await ada.allow("db", "web").commit().apply()
    ada.git("revert", "--no-edit", "HEAD")
    job = with_reference(ada)
    with without_git():
        await job.apply()
    assert job.allowed()["db"] == {"vendor", "web"}


@pytest.mark.parametrize("object_format", ["sha1", "sha256"])
async def test_reftable_is_read_with_its_worktrees_branches_and_stashes(
    desk: Desk, tmp_path: Path, object_format: str
) -> None:
    with tarfile.open(Path(__file__).with_name("reftable") / f"{object_format}.tar.gz") as archive:
        archive.extractall(tmp_path)
    new = Clone(desk, tmp_path / "new")
    old = Clone(desk, tmp_path / "old")
    before = contents(new.top)
    with without_git():
        await old.apply()
        await new.apply()
        assert "was changed from the commit" in await old.refused()
    assert new.allowed() == {"db": {"web"}}
    assert contents(new.top) == before
    repository = Repository.around(old.root)
    assert repository
    assert repository.remote_branches() == ["refs/remotes/origin/main"]
    stashed = [repository.read(file.new) or b"" for (file,) in repository.stashed_since(0)]
    assert sorted(text.split(b'"')[13] for text in stashed) == [b"first", b"second"]


@pytest.mark.parametrize(
    "path", ["objects/info/alternates", "HEAD", "refs/heads", "config", "../../ada/.git/objects"]
)
async def test_a_repository_that_cannot_be_read_is_refused(desk: Desk, path: str) -> None:
    ada = await founded(desk)
    job = with_reference(ada)
    lost = job.top / ".git" / path
    shutil.rmtree(lost) if lost.is_dir() else lost.unlink()
    desk.root = job.allow("db", "mail").root
    assert UNREADABLE in await desk.refused("apply -force -owner=team")


@pytest.mark.ci
async def test_an_unknown_extension_and_a_lost_main_repository_are_refused(desk: Desk) -> None:
    ada = await founded(desk)
    desk.root = as_worktree(ada).root
    ada.git("config", "extensions.future", "true")
    assert "unknown extension future" in await desk.refused("apply")
    shutil.rmtree(ada.top)
    assert UNREADABLE in await desk.refused("apply")


@pytest.mark.parametrize("spec", ["blob:none", pytest.param("tree:0", marks=pytest.mark.ci)])
async def test_a_partial_clone_fetches_nothing_and_what_it_lacks_proves_nothing(
    desk: Desk, spec: str
) -> None:
    ada = await founded(desk)
    await ada.clone("branch").allow("db", "web").commit().apply()
    ada.allow("db", "web").commit().allow("db", "web", "mail").commit()
    job = filtered(ada, spec)
    job.git("config", "remote.origin.url", ada.top.as_uri())  # It could fetch from there.
    job.git("config", "extensions.partialClone", "origin")
    shutil.copy(ada.root / ".directory", job.root)
    before = contents(job.top)
    assert "clone without --filter" in await job.refused()
    assert contents(job.top) == before
    job.git("config", "remote.origin.url", REMOTE)
    await ada.apply()
    await filtered(ada.allow("db", "mail").commit(), spec, "next").apply()


async def test_no_filter_or_hook_runs_and_a_filtered_file_counts_as_committed(desk: Desk) -> None:
    ada = await founded(desk)
    mark = ada.top.with_name("has-run")
    (ada.top / ".gitattributes").write_text("*.json filter=secret\n")
    ada.git("config", "filter.secret.clean", f"touch {mark}; base64")
    ada.allow("db", "web").commit()
    ada.git("config", "core.fsmonitor", f"touch {mark}; false")
    mark.unlink()
    await ada.allow("api", "mail").apply()
    assert not mark.exists()
    repository = Repository.around(ada.root)
    assert repository
    assert repository.uncommitted_files(["api.json", "db.json"]) == {"api.json"}


@pytest.mark.ci
async def test_a_merge_that_drops_a_copy_of_an_applied_change_does_not_have_it(desk: Desk) -> None:
    ada = await founded(desk)
    side = ada.clone("side")
    await ada.clone("applied").allow("db", "web").commit().apply()
    side.allow("db", "web").commit()
    ada.allow("mail", "web").commit().git(
        "pull", "-q", "--no-rebase", "--no-edit", "-sours", str(side.top)
    )
    await ada.refused()


@pytest.mark.ci
async def test_ignored_and_linked_files_are_not_uncommitted(desk: Desk) -> None:
    ada = await founded(desk)
    (ada.top / ".gitignore").write_text("generated.json\n")
    (ada.root / "link.json").symlink_to("../elsewhere")
    (ada.root / "linked").symlink_to("..")
    ada.commit().allow("generated", "web").allow("new", "web").allow("api")
    repository = Repository.around(ada.root)
    assert repository
    paths = ["api.json", "db.json", "generated.json", "link.json", "linked/a.json", "new.json"]
    assert repository.uncommitted_files(paths) == {"api.json", "new.json"}
