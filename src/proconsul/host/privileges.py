"""Lets root work in another user's directory, where a link could lead to any file.

Root enters the data directory as the agent's user, and reads only regular files of limited size. It refuses a
configuration directory or a file of settings that another user can change.
"""

import os
import stat
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path

from proconsul.util.command_errors import CommandError

_WRITABLE_BY_OTHERS = stat.S_IWGRP | stat.S_IWOTH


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
    """Acts as the user of the agent that has this Raft directory. Raises `CommandError` and `OSError`."""
    owner = directory.parent.stat()
    is_shared = owner.st_mode & _WRITABLE_BY_OTHERS
    if owner.st_uid == 0:  # a volume may belong to root, and only its content to the agent
        owner = directory.lstat()
    if os.geteuid() == owner.st_uid == 0 and (is_shared or owner.st_mode & _WRITABLE_BY_OTHERS):
        raise CommandError(
            f"{directory} belongs to root, but other users could have put links there: run this as the"
            " agent's user, or let only root write to it and to its parent"
        )
    return as_user(owner.st_uid, owner.st_gid)
