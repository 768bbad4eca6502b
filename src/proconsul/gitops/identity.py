"""Tells directories apart, and a checkout of a directory from a copy of it.

A directory has an ID, which is in its file `.directory`. Every checkout has that file, but so has a copy that
somebody has made for another team. So a directory also has an origin, which only its checkouts share:

    the directory is                               its origin is
    policy/ in a clone of git@host:acme/infra.git  host/acme/infra/policy
    policy/ in a clone of https://host/acme/infra  host/acme/infra/policy
    team-b/ in the same repository                 host/acme/infra/team-b
    outside of git, or without the remote origin   its absolute path

In a checkout with the remote `origin`, the ID follows from the remote and the path, so CI need not commit
`.directory`. Such an ID is refused if its record has none of the entries, since another directory may have
had that path. `-prune` asks before it deletes an entry from another origin.
"""

import os
import re
import uuid
from pathlib import Path
from typing import NamedTuple

from proconsul.domain.mesh.config_entries.directories import CLAIM_CHARS_MAX
from proconsul.gitops.git_directory import GitDirectory
from proconsul.util.printable import printable

_URL = re.compile(r"(?:\w[\w+]*://)?(?:[^/]*@)?(?P<host>[^/:]+)(?::\d*/|[:/])(?P<path>.+)")
_ID_CHARS = 16


class Origin(NamedTuple):
    """Where a directory lives."""

    name: str
    has_remote: bool

    def new_id(self) -> str:
        """Returns an ID. With a remote it follows from the origin, because CI may not commit the ID's file.

        Otherwise it is random, because two teams may use the same path on different machines.
        """
        unique = uuid.uuid5(uuid.NAMESPACE_URL, self.name) if self.has_remote else uuid.uuid4()
        return unique.hex[-_ID_CHARS:]


def origin_of(root: Path) -> Origin:
    """Returns the origin of a directory. Raises `CommandError`."""
    path = Path(os.path.realpath(root))
    name = str(path)
    remote = ""
    if git := GitDirectory.around(root):
        remote = git.origin_url()
        name = str(Path(_location(remote or str(git.shared), git.top), path.relative_to(git.top)))
    return Origin(printable(name)[-CLAIM_CHARS_MAX:], has_remote=bool(remote))


def _location(remote: str, top: Path) -> str:
    """Returns a remote without its scheme and credentials."""
    is_local = remote.startswith(("/", ".", "file://"))
    if not is_local and (url := _URL.fullmatch(remote)):
        location = f"{url['host']}/{url['path']}".lower()
    else:
        location = os.path.realpath(top / remote.removeprefix("file://"))
    return location.rstrip("/").removesuffix(".git").rstrip("/")
