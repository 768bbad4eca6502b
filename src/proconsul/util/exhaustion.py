"""The errors of a machine that has run out of something. They show no fault of a file, or of our code."""

import errno

NO_SPACE = frozenset({errno.ENOSPC, errno.EDQUOT})
NO_RESOURCES = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOMEM})
"""File descriptors or memory are used up."""
_DEPTH_MAX = 16
"""The causes of an exception may form a cycle."""


def exhaustion_in(error: BaseException | None, depth: int = 0) -> OSError | None:
    """Returns such an error if it is `error`, its declared cause, or the cause of all errors in a group."""
    if error is None or depth > _DEPTH_MAX:
        return None
    match error:
        case OSError(errno=code) if code in NO_SPACE | NO_RESOURCES:
            return error
        case BaseExceptionGroup(exceptions=members):
            found = [exhaustion_in(member, depth + 1) for member in members]
            return found[0] if all(found) else None
        case _:
            return exhaustion_in(error.__cause__, depth + 1)
