"""Keeps the requests of other servers from Raft until this one may answer them (docs/design/consensus.md).

A request names its sender's lineage. Consul ignores that field and does not send it.
"""

import asyncio
from collections.abc import Callable

from proconsul.domain.operator.lineage import Lineage
from proconsul.raft.identity import WrongServerError
from proconsul.runtime.time_limit import wait_for_event
from proconsul.wire.raft import (
    AppendEntriesRequest,
    InstallSnapshotRequest,
    RaftRequest,
    TimeoutNowRequest,
)

HOLD_S = 10.0
"""How long a request waits at a closed gate. Its sender has given up by then."""


class RequestGate:
    """Use it on Raft's loop. It is open at first, and has no lineage."""

    def __init__(self) -> None:
        self.lineage = Lineage()
        self.tag = b""
        """The lineage as requests carry it."""
        self.on_contact: Callable[[str], None] = lambda _address: None
        """Gets the sender's "ip:port" for each request that goes through `admit`."""
        self._opened = asyncio.Event()
        self._opened.set()

    def change(self, lineage: Lineage, *, is_open: bool) -> None:
        """Takes effect with the next request, also on existing connections."""
        self.lineage = lineage
        self.tag = lineage.to_tag()
        if is_open:
            self._opened.set()
        else:
            self._opened.clear()

    def passes(self, tag: bytes) -> bool:
        """Returns True if a request with this tag may be handled without `admit`."""
        return self._opened.is_set() and tag in (self.tag, b"")

    async def admit(self, request: RaftRequest, tag: bytes) -> None:
        """Returns when the request may be handled. Raises `WrongServerError` otherwise."""
        if isinstance(request, AppendEntriesRequest | InstallSnapshotRequest):
            self.on_contact(request.leader.decode("utf-8", "replace"))
        elif not isinstance(request, TimeoutNowRequest):
            self.on_contact(request.candidate.decode("utf-8", "replace"))
        if not self._opened.is_set():
            await wait_for_event(self._opened, HOLD_S)
        if not self._opened.is_set():
            raise WrongServerError("this server has yet to prove its past")
        if tag and not self.lineage.matches_tag(tag):
            raise WrongServerError("the sender is of another cluster or generation")
