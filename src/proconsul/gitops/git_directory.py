"""Finds the git repository around a directory, and opens its configuration, refs and objects with dulwich.

CI's images often lack the program git, and that program would also run the repository's filters, and fetch
what a partial clone lacks. This module opens the parts separately, because `dulwich.repo.Repo` refuses some
partial clones, and may write to a repository with reftable. It follows gitrepository-layout(5).
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

lazy from dulwich.config import ConfigFile
lazy from dulwich.object_store import DiskObjectStore
lazy from dulwich.objects import ObjectID
lazy from dulwich.reflog import read_reflog
lazy from dulwich.refs import DiskRefsContainer, Ref

from proconsul.runtime import regular_file
from proconsul.util.command_errors import CommandError
from proconsul.util.printable import printable
lazy from proconsul.gitops.reftable import read_stack

_REMOTE_BRANCHES = b"refs/remotes/origin/"
_STASH = b"refs/stash"
_KNOWN_EXTENSIONS = {
    b"compatobjectformat", b"noop", b"noop-v1", b"objectformat", b"partialclone", b"preciousobjects",
    b"refstorage", b"relativeworktrees", b"submodulepathconfig", b"worktreeconfig",
}  # fmt: skip
"""Any other extension may change the meaning of the files."""


class Refs(NamedTuple):
    """The commits that a working tree refers to."""

    head: "ObjectID | None"  # noqa: UP037 - the import stays lazy
    """None if HEAD names a branch that does not exist."""
    remote_branches: "dict[str, ObjectID]"  # noqa: UP037 - the import stays lazy
    """The branches of `origin`, by their full names."""
    stashes: "list[ObjectID]"  # noqa: UP037 - the import stays lazy


class GitDirectory(NamedTuple):
    """Where git keeps the files of a working tree. Call the methods within `reading`."""

    top: Path
    """The working tree itself."""
    own: Path
    """It has HEAD and the index."""
    shared: Path
    """It has the configuration, branches and objects of all working trees."""
    config: "ConfigFile"  # noqa: UP037 - the import stays lazy

    @classmethod
    def around(cls, root: Path) -> GitDirectory | None:
        """Returns None if no directory from `root` upwards has a `.git`. Raises `CommandError`."""
        path = Path(os.path.realpath(root))
        top = next((up for up in (path, *path.parents) if os.path.lexists(up / ".git")), None)
        if top is None:
            return None
        with reading(top):
            own = top / ".git"
            if own.is_file():  # a submodule, or a further working tree
                own = top / _read_path(own).removeprefix("gitdir:").strip()
            shared = own / _read_path(own / "commondir") if (own / "commondir").exists() else own
            config = ConfigFile.from_path(shared / "config", expand_includes=False)
        return cls(top, own, shared, config)

    def origin_url(self) -> str:
        """Returns the first URL of the remote `origin`, or ""."""
        with suppress(KeyError):
            for url in self.config.get_multivar((b"remote", b"origin"), b"url"):
                return url.decode(errors="replace")
        return ""

    @property
    def is_partial(self) -> bool:
        """True for a clone with `--filter`, which lacks files or trees of older commits."""
        return any((self.shared / "objects/pack").glob("*.promisor"))

    def open_objects(self) -> DiskObjectStore:
        """Returns the objects, including those of `--reference`. The caller closes the store."""
        for name in self._extensions().keys() - _KNOWN_EXTENSIONS:
            raise ValueError(f"it has the unknown extension {name.decode(errors='replace')}")
        return DiskObjectStore.from_config(self.shared / "objects", self.config)

    def shallow_commits(self) -> set[bytes]:
        """Returns the commits whose parents a clone with `--depth` lacks."""
        path = self.shared / "shallow"
        return set(path.read_bytes().split()) if path.exists() else set()

    def read_refs(self) -> Refs:
        storage = self._extensions().get(b"refstorage", b"files")
        if storage == b"reftable":
            return self._read_reftable()
        if storage != b"files":
            raise ValueError(f"its refs have the unknown format {storage.decode(errors='replace')}")
        refs = DiskRefsContainer(self.shared, self.own)
        if not refs.read_ref(Ref(b"HEAD")):
            raise ValueError("it has no HEAD")
        branches = refs.as_dict(Ref(_REMOTE_BRANCHES.rstrip(b"/")))
        stashes = []
        with suppress(FileNotFoundError), (self.shared / "logs/refs/stash").open("rb") as log:
            stashes = [ObjectID(entry.new_sha) for entry in read_reflog(log)]
        return Refs(
            refs.follow(Ref(b"HEAD"))[1],
            {
                os.fsdecode(_REMOTE_BRANCHES + name): commit
                for name, commit in branches.items()
                if name != b"HEAD"
            },
            stashes,
        )

    def _read_reftable(self) -> Refs:
        shared = read_stack(self.shared / "reftable")
        own = shared if self.own == self.shared else read_stack(self.own / "reftable")
        head = shared.resolve(own.refs[b"HEAD"])
        return Refs(
            ObjectID(head) if head else None,
            {
                os.fsdecode(name): ObjectID(value)
                for name, value in shared.refs.items()
                if name.startswith(_REMOTE_BRANCHES) and not value.startswith(b"refs/")
            },
            [ObjectID(commit) for commit in shared.reflog(_STASH)],
        )

    def _extensions(self) -> dict[bytes, bytes]:
        section = (b"extensions",)
        rows = self.config.items(section) if self.config.has_section(section) else ()
        return {name.lower(): value for name, value in rows}


@contextmanager
def reading(top: Path) -> Iterator[None]:
    """Turns each failure into a `CommandError`. Without its history, an old checkout would look current."""
    try:
        yield
    except Exception as error:  # noqa: BLE001 - dulwich's errors for damaged files have no common base
        cause = str(error) or type(error).__name__
        if isinstance(error, KeyError):
            cause = f"it lacks {cause.removeprefix('b')}"
        raise CommandError(
            printable(
                f"Nothing was changed, because the git repository in {top} cannot be read: {cause}."
                " Clone it again. In a container, also mount the repository that a worktree, a submodule"
                " or a clone with --reference refers to"
            )
        ) from None


def _read_path(file: Path) -> str:
    return os.fsdecode(regular_file.read(file)).strip()
