"""Reads the files below `.git`, because CI's images often lack the program git.

It follows gitrepository-layout(5) and gitformat-pack(5), as far as HEAD needs them.
`gitops.git` has the history.
"""

import mmap
import os
import re
import struct
import zlib
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from proconsul.runtime import regular_file

COMMIT_ID = re.compile(r"[0-9a-f]{40}|[0-9a-f]{64}")
REMOTE_BRANCHES = "refs/remotes/origin/"
_COMMITTER = re.compile(rb"^committer .* (\d+) [+-]\d+$", re.MULTILINE)
_HEADER_BYTES = 64 * 1024
"""The committer is among the first lines of a commit."""
_NAMES_AT = 8 + 256 * 4
"""A pack's index has a header and 256 counts. Then come the names, checksums and offsets of all objects."""
_COMMIT_TYPE = 1


class Commit(NamedTuple):
    """A commit, with the committer's Unix time in seconds."""

    id: str
    time: int


class GitDirectory(NamedTuple):
    """Where git keeps the files of a working tree."""

    top: Path
    """The working tree itself."""
    own: Path
    """It has HEAD."""
    shared: Path
    """It has the configuration, branches and objects of all working trees."""


def git_directory(root: Path) -> GitDirectory | None:
    """Returns the directories of the checkout that `root` is in, or None if there is none."""
    path = Path(os.path.realpath(root))
    top = next((up for up in (path, *path.parents) if os.path.lexists(up / ".git")), None)
    if top is None:
        return None
    own = shared = top / ".git"
    with suppress(OSError):
        if own.is_file():  # a submodule, or a further working tree
            own = shared = top / read_text(own).removeprefix("gitdir:").strip()
        shared /= read_text(own / "commondir").strip()
    return GitDirectory(top, own, shared)


def read_text(path: Path) -> str:
    """Returns one of git's text files. Raises `OSError`."""
    return regular_file.read(path).decode(errors="replace")


def read_head(git: GitDirectory) -> Commit | None:
    """Returns HEAD, or None if it has no commit, or if that is stored as a delta or in a damaged file."""
    with suppress(OSError, ValueError, IndexError, struct.error, zlib.error):
        commit = _resolve(git)
        if COMMIT_ID.fullmatch(commit):
            text = zlib.decompressobj().decompress(_compressed(git, commit), _HEADER_BYTES)
            if found := _COMMITTER.search(text):
                return Commit(commit, int(found[1]))
    return None


def _resolve(git: GitDirectory) -> str:
    head = read_text(git.own / "HEAD").strip()
    if (branch := head.removeprefix("ref: ")) == head:
        return head
    if (git.shared / branch).exists():
        return read_text(git.shared / branch).strip()
    return _packed_refs(git).get(branch, "")


def _packed_refs(git: GitDirectory) -> dict[str, str]:
    path = git.shared / "packed-refs"
    rows = (line.partition(" ") for line in (read_text(path) if path.exists() else "").splitlines())
    return {name: commit for commit, _, name in rows}


def remote_branches_at(git: GitDirectory, commit: str) -> list[str]:
    """Returns the full names of the branches of `origin` that end with this commit."""
    refs = {}
    with suppress(OSError):
        loose = filter(Path.is_file, (git.shared / REMOTE_BRANCHES).rglob("*"))
        refs = _packed_refs(git) | {
            str(path.relative_to(git.shared)): read_text(path).strip() for path in loose
        }
    return [
        name for name in sorted(refs) if name.startswith(REMOTE_BRANCHES) and refs[name] == commit
    ]


def _compressed(git: GitDirectory, commit: str) -> bytes:
    """Returns the beginning of a commit's zlib stream, or nothing."""
    objects = git.shared / "objects"
    if (loose := objects / commit[:2] / commit[2:]).exists():
        return regular_file.read(loose)
    for index in objects.glob("pack/*.idx"):
        if (offset := _offset(index, bytes.fromhex(commit))) is not None:
            with index.with_suffix(".pack").open("rb") as pack:
                pack.seek(offset)
                data = pack.read(_HEADER_BYTES)
            # The type is in the first byte, and the size ends with a byte that lacks the highest bit.
            if data[0] >> 4 & 7 == _COMMIT_TYPE:
                return data.lstrip(bytes(range(128, 256)))[1:]
    return b""


def _offset(index: Path, name: bytes) -> int | None:
    with index.open("rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as data:
        (count,) = struct.unpack_from(">I", data, _NAMES_AT - 4)
        checksums_at = _NAMES_AT + count * len(name)
        if (at := data.find(name, _NAMES_AT, checksums_at)) < 0:
            return None
        position = count + (at - _NAMES_AT) // len(name)
        return int(struct.unpack_from(">I", data, checksums_at + 4 * position)[0])
