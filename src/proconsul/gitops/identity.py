"""Tells directories apart, and a checkout of a directory from a copy of it.

A directory has an ID, which is in its file `.directory`. Every checkout has that file, but so has a copy that
somebody has made for another team. So a directory also has an origin, which only its checkouts share:

    the directory is                               its origin is
    policy/ in a clone of git@host:acme/infra.git  host/acme/infra/policy
    policy/ in a clone of https://host/acme/infra  host/acme/infra/policy
    team-b/ in the same repository                 host/acme/infra/team-b
    outside of git, or without the remote origin   its absolute path
"""

from __future__ import annotations

import os
import re
import uuid
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from proconsul.domain.mesh.config_entries.directories import CLAIM_CHARS_MAX
from proconsul.runtime import regular_file
from proconsul.util.printable import printable

_REMOTE = re.compile(
    r'^\s*\[remote "origin"\][^\[]*?^\s*url\s*=\s*"?([^"\n]*?)"?\s*$', re.MULTILINE
)
_URL = re.compile(r"(?:\w[\w+]*://)?(?:[^/]*@)?(?P<host>[^/:]+)(?::\d*/|[:/])(?P<path>.+)")
_ID_CHARS = 16


class Origin(NamedTuple):
    """Where a directory lives."""

    name: str
    is_in_git: bool

    def new_id(self) -> str:
        """Returns an ID. In git it follows from the origin, because CI may not commit the file that keeps it.

        Elsewhere it is random, because two teams may use the same path on different machines.
        """
        unique = uuid.uuid5(uuid.NAMESPACE_URL, self.name) if self.is_in_git else uuid.uuid4()
        return unique.hex[-_ID_CHARS:]


def origin_of(root: Path) -> Origin:
    """Returns the origin of a directory. It reads git's files itself, since CI's images often lack git."""
    path = Path(os.path.realpath(root))
    top = next((up for up in (path, *path.parents) if os.path.lexists(up / ".git")), None)
    name = str(path) if top is None else str(Path(_repository(top), path.relative_to(top)))
    return Origin(printable(name)[-CLAIM_CHARS_MAX:], is_in_git=top is not None)


def _repository(top: Path) -> str:
    """Returns the remote of a checkout without its scheme and credentials, or else the repository's path."""
    git = top / ".git"
    with suppress(OSError):
        if git.is_file():  # a submodule, or a further working tree
            git = top / _read(git).removeprefix("gitdir:").strip()
        if (git / "commondir").exists():
            git /= _read(git / "commondir").strip()
        if found := _REMOTE.search(_read(git / "config")):
            return _location(found[1], top)
    return _location(str(git), top)


def _location(remote: str, top: Path) -> str:
    is_local = remote.startswith(("/", ".", "file://"))
    if not is_local and (url := _URL.fullmatch(remote)):
        location = f"{url['host']}/{url['path']}".lower()
    else:
        location = os.path.realpath(top / remote.removeprefix("file://"))
    return location.rstrip("/").removesuffix(".git").rstrip("/")


def _read(path: Path) -> str:
    return regular_file.read(path).decode(errors="replace")
