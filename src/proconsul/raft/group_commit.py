"""Group commit: collects proposals on the server's event loop, so that they are replicated together.

Each batch costs every server a sync and several messages, about as much work as ten small writes. A busy
server handles only a few requests in each loop iteration, so it has to collect them over several iterations.
A single writer never waits. The rule for siblings resembles PostgreSQL's `commit_delay` and
`commit_siblings`.

While more writes keep coming, they wait for each other: up to 10 ms between agents, and 30 ms at the leader.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from proconsul.raft.requests import Proposal
from proconsul.runtime.batch_window import BatchWindow

COMMIT_DELAY_S = 0.03
"""How long a proposal may wait for others, as long as more of them keep coming."""

# A batch waits up to `SIBLINGS_S` while at least `SIBLINGS_MIN` earlier entries are uncommitted and they
# outnumber it. The disks are busy with those entries, so waiting costs little.
SIBLINGS_MIN = 5
SIBLINGS_S = 0.005

_POLL_S = 0.001


class GroupCommit:
    """The proposals that have not been passed to Raft yet."""

    def __init__(
        self, submit: Callable[[list[Proposal]], None], uncommitted: Callable[[], int]
    ) -> None:
        """`submit` gets each batch. `uncommitted` returns how many earlier proposals are not committed."""
        self._submit = submit
        self._uncommitted = uncommitted
        self._loop = asyncio.get_running_loop()
        self.proposals: list[Proposal] = []
        self._window = BatchWindow(COMMIT_DELAY_S, self._loop.time)
        self._holders = 0

    def add(self, proposal: Proposal) -> None:
        """Queues `proposal`. It is submitted later, after all earlier ones."""
        if self.proposals:
            self._window.count += 1
        else:
            self._window.begin()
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
        count = len(self.proposals)
        waited_s = self._loop.time() - self._window.began
        if self._holders or not count:
            return
        if self._window.continues():
            self._loop.call_soon(self._flush)
        elif waited_s < SIBLINGS_S and self._uncommitted() >= max(SIBLINGS_MIN, count + 1):
            self._loop.call_later(_POLL_S, self._flush)
        else:
            proposals, self.proposals = self.proposals, []
            self._submit(proposals)
