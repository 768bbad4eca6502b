"""Lets root work in another user's directory, where a link could lead to any file."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path


@contextmanager
def as_user(uid: int, gid: int) -> Iterator[None]:
    """Drops root's permissions and groups for a block. It changes nothing for other users."""
    with ExitStack() as restore:
        if os.geteuid() == 0 and uid != 0:
            groups = os.getgroups()
            group = os.getegid()
            os.setgroups([])
            restore.callback(os.setgroups, groups)
            os.setegid(gid)
            restore.callback(os.setegid, group)
            os.seteuid(uid)
            restore.callback(os.seteuid, 0)
        yield


def as_owner_of_raft(directory: Path) -> AbstractContextManager[None]:
    """Acts as the user of the agent that has this Raft directory. Raises `OSError`."""
    owner = directory.parent.stat()
    if owner.st_uid == 0:  # a volume may belong to root, and only its content to the agent
        owner = directory.lstat()
    return as_user(owner.st_uid, owner.st_gid)
