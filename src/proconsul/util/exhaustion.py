"""The errors of a machine that has run out of something. They show no fault of a file, or of our code."""

import errno

NO_SPACE = frozenset({errno.ENOSPC, errno.EDQUOT})
NO_RESOURCES = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOMEM})
"""File descriptors or memory are used up."""


def exhaustion_in(error: BaseException | None) -> OSError | None:
    """Returns such an error if it is `error`, its declared cause, or the cause of all errors in a group."""
    match error:
        case OSError(errno=code) if code in NO_SPACE | NO_RESOURCES:
            return error
        case BaseExceptionGroup(exceptions=members):
            found = list(map(exhaustion_in, members))
            return found[0] if all(found) else None
        case _:
            return exhaustion_in(error.__cause__) if error else None
