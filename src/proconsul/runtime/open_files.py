"""Raises the process's limit of open files, as Go programs have done since Go 1.19.

The usual soft limit of 1,024 is lower than the limits of our ports. Connections to one port could then keep a
server from accepting any other connection, and from opening its own files.
"""

import contextlib
import resource

AGENT_FILES = 65_536
"""An agent's limit is no higher because scripts inherit it, and some programs close every possible file."""


def possible_open_files(count: int) -> int:
    """Returns the soft limit that `allow_open_files(count)` sets or keeps. It may be `RLIM_INFINITY`."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    allowed = count if hard == resource.RLIM_INFINITY else min(count, hard)
    return soft if soft == resource.RLIM_INFINITY else max(soft, allowed)


def allow_open_files(count: int) -> None:
    """Raises the soft limit to `count`, as far as the hard limit allows. Never lowers it."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with contextlib.suppress(ValueError):  # some systems allow less than their hard limit says
        resource.setrlimit(resource.RLIMIT_NOFILE, (possible_open_files(count), hard))
