"""Reasons why a write to the log fails outside of the Raft protocol.

They are in a module of their own, because clients recognise their messages, but do not run Raft.
"""

from proconsul.raft.core.types import RaftError
from proconsul.util.errors import NewerDataError


class Halted(RaftError):
    """The state machine or the disk failed. This server must be restarted."""


class WriteHeldUp(RaftError):
    """The disk is full. The write may still happen later."""

    safe_to_retry = False


class ApplyTimeout(RaftError):
    """The deadline passed before the result was known. The call may or may not take effect."""

    def __init__(self, what: str) -> None:
        super().__init__(f"timed out waiting for raft {what}")


class EntryNotApplied(RaftError):
    """The state machine failed on a committed entry, and will fail again after every restart."""

    def __init__(self, index: int, cause: Exception) -> None:
        if isinstance(cause, NewerDataError):  # skipping it would split the replicas
            super().__init__(f"log entry {index} cannot be applied: {cause}")
            return
        super().__init__(
            f"log entry {index} cannot be applied ({cause}). To see the entry and replace it with a "
            f"no-op, run `proconsul operator raft skip-entry -data-dir=DIR -index={index}` while this "
            'server is stopped. Read "Skip an entry that halts the servers" in the operating guide first'
        )
