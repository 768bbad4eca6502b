"""The changes that this server has made, until the history describes and stores them.

A write only leaves references here, so it waits neither for a comparison nor for a disk or another server.

See docs/design/diagnosis.md.
"""

import time
from collections.abc import Iterable
from contextvars import ContextVar
from typing import Any, NamedTuple

from msgspec import Struct

from proconsul.domain.acl.people import person_of
from proconsul.domain.acl.types import ACLToken
from proconsul.domain.diagnosis import changes as c
from proconsul.domain.federation.membership_changes import MembershipChange
from proconsul.rpc.table import Method
from proconsul.runtime.wakeup import Signal

PENDING_MAX = 10_000
"""The limit for each pool. The queue is emptied every two seconds."""


class RowVersions(NamedTuple):
    """A stored object before and after a write. It is None while it does not exist."""

    kind: str
    before: Any
    after: Any


class PendingChange(Struct):
    """An event that is not redacted yet. It has secrets, and must not leave the process."""

    pool: str
    action: str
    method: Method | None = None
    request: Any = None
    response: Any = None
    error: str | None = None
    """The message of the error, if the handler has raised one."""
    token: ACLToken | None = None
    sender: str = ""
    """What is known about an author who needs no token."""
    rows: list[RowVersions] | None = None
    """None if the method is not about rows."""
    membership: list[MembershipChange] = []
    details: str = ""
    difference: tuple[str, ...] = ()
    """These two describe an event that is neither an RPC nor a sign-in, such as a restore."""
    is_concurrent: bool = False
    """True if another write to one of the rows was in flight."""
    has_ended: bool = False
    """True once the RPC has ended, even if its event is not queued."""
    at_ns: int = 0
    """When the event was queued."""


current_change: ContextVar[PendingChange | None] = ContextVar("current_change", default=None)
"""The event of the RPC that this task handles."""


class ChangeQueue:
    """Holds the events of each pool in memory. Only `until_news` waits, so a write never does."""

    def __init__(self) -> None:
        self._filled = Signal()
        self.has_news = False
        """True if an event was queued since the other servers were last informed."""
        self.pending: dict[str, list[PendingChange]] = {}
        """The events of each pool. No list is empty."""
        self.lost_ns: dict[str, int] = {}
        """For each pool, the time of the last event that did not fit."""

    def put(self, change: PendingChange) -> None:
        """Queues an event that has just ended."""
        change.at_ns = time.time_ns()
        queued = self.pending.setdefault(change.pool, [])
        if len(queued) < PENDING_MAX:
            queued.append(change)
        else:
            self.lost_ns[change.pool] = change.at_ns
        self.has_news = True
        self._filled.fire()

    async def until_news(self) -> None:
        """Returns once `has_news` is set."""
        if not self.has_news:
            await self._filled.wait(None)

    def remove(self, pool: str, count: int) -> None:
        """Removes the oldest events of a pool, once they are stored."""
        del self.pending[pool][:count]
        if not self.pending[pool]:
            del self.pending[pool]

    def note_login(self, token: ACLToken) -> None:
        """Records that a person has signed in and got this token. It ignores the tokens of workloads."""
        if person_of(token):
            self.put(PendingChange(c.SIGN_INS, c.SIGN_IN, response=token, token=token))

    def note_membership(self, changes: Iterable[MembershipChange]) -> None:
        """Adds committed changes to the event of the current RPC. Without one, the servers are the author."""
        change = current_change.get()
        # A task may outlive the RPC that started it.
        if change is not None and not change.has_ended:
            change.membership += changes
        elif listed := list(changes):
            self.put(PendingChange(c.AUTOMATIC, c.COMMIT, sender="the servers", membership=listed))
