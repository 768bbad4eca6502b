"""Limits the memory of long answers while they are encoded, across all clients.

The size of an answer is known only at its end. There are therefore three lanes, for answers of growing size,
and each has a few places. Every answer begins in the first lane, and moves to the next one when it outgrows
its place. If no place is free there, it drops its bytes, waits, and begins again. An answer thus waits only
for work of about its own size. It holds no place while it waits, so there is no deadlock.

Finished answers are not counted here. The servers that send them have limits of their own.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Hashable
from contextlib import closing
from contextvars import Context
from typing import Any, Generic, TypeVar

from proconsul.runtime.clients import BUSY, BusyError, client
from proconsul.runtime.quota import Quota
from proconsul.runtime.scheduler import budget_s, checkpoint, start_steps
from proconsul.util.steps import Steps, Tally

T = TypeVar("T")

LANES = ((1 << 20, 32), (8 << 20, 8), (math.inf, 4))
"""For each lane, the bytes that an answer may have in it and the number of its places."""
PLACES_OF_CLIENT = 2
"""How many places one client may hold in each lane."""
ROWS_MAX = 4_000_000
"""The limit for the rows of all unfinished answers, which stay in memory while they wait. One client may have
half of them. Most rows are only references to the rows of tables."""
MODERATE_ROWS = 2048
"""Every answer counts as at least this many rows. Answers of up to this size are accepted until twice the
limit is reached, so that larger ones cannot keep them out."""


class _Lane:
    """Places for answers of up to `bytes_max`. Clients that wait for one take turns."""

    def __init__(self, bytes_max: float, places: int) -> None:
        self.bytes_max, self._places = bytes_max, places
        self._holders: list[Hashable] = []
        """The client of each place that is taken."""
        self._waiting: dict[Hashable, dict[Encoding[Any], None]] = {}
        """An ordered set for each client, never empty. The client that was served last comes last."""
        self._is_due = False
        """True while a free place is kept for those that wait."""

    def take(self, owner: Hashable) -> bool:
        """Takes a place and returns True, or returns False if `owner` has to wait."""
        if self._is_due or not self._has_place(owner):
            return False
        self._holders.append(owner)
        return True

    def _has_place(self, owner: Hashable) -> bool:
        return len(self._holders) < self._places and self._holders.count(owner) < PLACES_OF_CLIENT

    def release(self, owner: Hashable) -> None:
        self._holders.remove(owner)
        if self._waiting and not self._is_due:
            self._is_due = True
            asyncio.get_running_loop().call_soon(self._admit)

    def wait(self, owner: Hashable, encoding: Encoding[Any]) -> None:
        self._waiting.setdefault(owner, {})[encoding] = None

    def stop_waiting(self, owner: Hashable, encoding: Encoding[Any]) -> None:
        queue = self._waiting.get(owner)
        if queue is not None:
            queue.pop(encoding, None)
            if not queue:
                del self._waiting[owner]

    def _admit(self) -> None:
        while len(self._holders) < self._places:
            owner = next(filter(self._has_place, self._waiting), None)
            if owner is None:
                break
            queue = self._waiting[owner] = self._waiting.pop(owner)
            self._holders.append(owner)
            next(iter(queue)).begin(owner)
        self._is_due = False


class LongAnswers:
    """The places for the long answers of one interface."""

    def __init__(self) -> None:
        self.lanes = [_Lane(*lane) for lane in LANES]
        self.rows = Quota(ROWS_MAX)

    def encoding(self, encode: Callable[[Tally], Steps[T]], rows: int) -> Encoding[T]:
        """Returns the encoding of an answer with this many rows. It begins when its result is requested.

        `encode` may be called more than once, and adds the bytes that it makes to the tally.
        """
        return Encoding(self, encode, max(rows, MODERATE_ROWS))


class Encoding(Generic[T]):
    """One answer, which several clients may share. It gets the first place that is free for any of them."""

    def __init__(
        self, answers: LongAnswers, encode: Callable[[Tally], Steps[T]], rows: int
    ) -> None:
        self._answers, self._rows, self._budget_s = answers, rows, budget_s.get()
        self._encode: Callable[[Tally], Steps[T]] | None = encode
        """None once there is a result."""
        self._result: asyncio.Future[T] | None = None
        self._askers = 0
        self._clients: dict[Hashable, None] = {}
        """The clients that asked; empty unless the work is under way. The rows count for the first client."""
        self._level = 0
        """The number of the lane in which the encoding runs or waits."""
        self._holder: Hashable | None = None
        """The client whose place the encoding uses; None while it has no place."""
        self._work: asyncio.Future[list[T]] | None = None

    @property
    def _lane(self) -> _Lane:
        return self._answers.lanes[self._level]

    async def result(self) -> T:
        """Returns the encoded answer. Raises `BusyError`, `OverBudgetError` and the errors of `encode`.

        It does not suspend if the work ends within this turn of the loop. If all callers are cancelled, the
        work is cancelled, too.
        """
        result = self._ask(client.get())
        if result.done():
            return result.result()
        self._askers += 1
        try:
            made = await asyncio.shield(result)
            if self._askers > 1:  # each of them will send the result
                await checkpoint()
            return made
        finally:
            self._askers -= 1
            if not self._askers and result.cancel():
                self._result = None
                self._leave()

    def _ask(self, asking: Hashable) -> asyncio.Future[T]:
        if self._result is None:
            is_moderate = self._rows <= MODERATE_ROWS
            if not self._answers.rows.take(asking, self._rows, is_moderate=is_moderate):
                raise BusyError(BUSY)
            self._result = asyncio.get_running_loop().create_future()
        if not self._result.done() and asking not in self._clients:
            self._clients[asking] = None
            self._seek(asking)
        return self._result

    def _seek(self, asking: Hashable) -> None:
        """Takes a place for this client or queues for one, unless the encoding is running or has ended."""
        if self._holder is None and self._clients:
            if self._lane.take(asking):
                self.begin(asking)
            else:
                self._lane.wait(asking, self)

    def begin(self, holder: Hashable) -> None:
        """Runs the encoding in the place that `holder` has just taken."""
        for asking in self._clients:
            self._lane.stop_waiting(asking, self)
        self._holder = holder
        work = self._work = Context().run(self._started)
        if work.done():
            self._ended(work)
        else:
            work.add_done_callback(self._ended)

    def _started(self) -> asyncio.Future[list[T]]:
        # The work belongs to no client. Otherwise all would wait until that client gets its turn.
        client.set(("encoding", id(self)))
        budget_s.set(self._budget_s)
        try:
            return start_steps(self._steps())
        except Exception as error:  # noqa: BLE001 - raised again in the callers
            failed: asyncio.Future[list[T]] = asyncio.get_running_loop().create_future()
            failed.set_exception(error)
            return failed

    def _steps(self) -> Steps[list[T]]:
        """Returns the answer alone in a list, or an empty list if there is no place for its size."""
        assert self._encode is not None
        tally = Tally()
        with closing(self._encode(tally)) as steps:
            while True:
                try:
                    next(steps)
                except StopIteration as done:
                    return [done.value]
                if tally.size > self._lane.bytes_max:
                    if not self._answers.lanes[self._level + 1].take(self._holder):
                        return []
                    self._lane.release(self._holder)
                    self._level += 1
                yield

    def _ended(self, work: asyncio.Future[list[T]]) -> None:
        error = None if work.cancelled() else work.exception()
        if work is not self._work or self._result is None:  # it was abandoned
            return
        if error is not None:
            self._result.set_exception(error)
            self._result.exception()  # reads the error, so that Python does not warn if nobody waits
        elif made := work.result():
            self._result.set_result(made[0])
        else:
            self._release()
            self._level += 1
            for asking in list(self._clients):
                self._seek(asking)
            return
        self._encode = None
        self._leave()

    def _release(self) -> None:
        if self._work is not None:
            self._work.cancel()
            self._lane.release(self._holder)
        self._work = self._holder = None

    def _leave(self) -> None:
        """Gives up its place, its positions in the queues, and its rows."""
        self._release()
        for asking in self._clients:
            self._lane.stop_waiting(asking, self)
        self._answers.rows.give_back(next(iter(self._clients)), self._rows)
        self._clients.clear()
