"""Collects proposals on the server's event loop, so that they are replicated together.

Each batch costs every server a sync and several messages, which is as much as ten small writes. A busy server
answers only a few requests in each turn of its loop, so it has to collect them over several turns. A single
writer never waits. The rule for siblings resembles PostgreSQL's `commit_delay` and `commit_siblings`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from proconsul.drivers.raft.requests import Proposal

GATHER_S = 0.02
"""How long a proposal may wait for others, as long as each turn of the event loop brings more."""
SIBLINGS_MIN, SIBLINGS_S = 5, 0.005
"""While at least this many entries are uncommitted, a batch of fewer proposals waits up to this time.
The disks are busy with those entries, so it could hardly be written earlier."""
_POLL_S = 0.001


class Gathering:
    """The proposals that have not been passed to Raft yet."""

    def __init__(
        self, submit: Callable[[list[Proposal]], None], uncommitted: Callable[[], int]
    ) -> None:
        """`submit` gets each batch. `uncommitted` returns how many earlier proposals are not committed."""
        self._submit, self._uncommitted = submit, uncommitted
        self._loop = asyncio.get_running_loop()
        self.proposals: list[Proposal] = []
        self._began = 0.0
        """When the first of them was added."""
        self._seen = 0
        """Their number when `_flush` last ran."""
        self._holders = 0

    def add(self, proposal: Proposal) -> None:
        """Submits `proposal` after all earlier ones, in a later turn of the loop."""
        if not self.proposals:
            self._seen, self._began = 1, self._loop.time()
            self._loop.call_soon(self._flush)
        self.proposals.append(proposal)

    @contextmanager
    def held(self) -> Iterator[None]:
        """Submits nothing until the block ends."""
        self._holders += 1
        try:
            yield
        finally:
            self._holders -= 1
            self._flush()

    def _flush(self) -> None:
        count, waited_s = len(self.proposals), self._loop.time() - self._began
        if self._holders or not count:
            return
        has_grown, self._seen = count > self._seen, count
        if has_grown and waited_s < GATHER_S:
            self._loop.call_soon(self._flush)
        elif waited_s < SIBLINGS_S and self._uncommitted() >= max(SIBLINGS_MIN, count + 1):
            self._loop.call_later(_POLL_S, self._flush)
        else:
            proposals, self.proposals = self.proposals, []
            self._submit(proposals)
