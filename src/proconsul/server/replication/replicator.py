"""The loop in which a secondary's leader copies data that the primary owns.

Follows `agent/consul/replication.go`: it makes a blocking query to the primary, compares the response with
our own state, and commits the differences to our Raft, at a limited rate. There is one `Replica` for each
kind of data that is copied by lists, and `federation.sync` has those that get only changes.
Unlike in Consul, a list counts only if its source passed the same check before and after it.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import NamedTuple, Protocol

from msgspec import Struct

from proconsul.domain.diagnosis.replication_errors import diagnose_replication, token_hint
from proconsul.domain.error_decoder import is_error
from proconsul.domain.errors import ForeignPrimaryError
from proconsul.runtime.backoff import RateLimiter, remote_backoff
from proconsul.runtime.polling import poll_delay_s
from proconsul.runtime.wakeup import Signal
from proconsul.telemetry.metrics import Metrics
from proconsul.util.errors import ProconsulError
from proconsul.util.refusal import Refusal
from proconsul.util.steps import batched

ROUNDS_PER_S = 10.0
"""On average. Consul has 1, so that it sees a series of changes late."""
ROUNDS_BURST = 20
APPLIES_PER_S = 10.0
APPLIES_BURST = 10
TOKEN_POLL_S = 1.0
NAMES_PER_LINE = 20

CANNOT_STORE = "cannot store"
CANNOT_APPLY = "cannot apply"
"""Parts of messages that make them an `UnsupportedRowsError`."""


class IncompleteCopyError(ProconsulError):
    """All rows were copied, but some lack their effect. It is reported, but delays no later change."""


class ReplicationSource(NamedTuple):
    """A replicator's access to the primary."""

    token: Callable[[], str]
    """Returns the replication token, which may change at any time."""
    appeared: Signal
    """Fires when a failed round should be repeated without delay."""
    verify: Callable[[str], Awaitable[object]] | None = None
    """Raises unless the token gets complete lists from the right cluster. Equal results of two calls mean
    that this also held between them. It is None for a replica that checks its own deletions."""
    conditions: Callable[[], object] = lambda: None
    """Returns what else a request depends on. A change ends that request, and starts a full comparison."""


class RateLimits(Struct, frozen=True):
    """Limits of a replicator. A round asks the primary, an apply is a commit to our Raft."""

    rounds_per_s: float = ROUNDS_PER_S
    rounds_burst: int = ROUNDS_BURST
    applies_per_s: float = APPLIES_PER_S
    applies_burst: int = APPLIES_BURST


class ReplicationStatus(Struct):
    """The state of replication. Times are wall-clock seconds, and 0 means never."""

    running: bool = False
    last_success: float = 0.0
    last_failure: float = 0.0
    last_error: str = ""
    failures_in_a_row: int = 0
    remote_index: int = 0
    """The primary's index up to which we have compared. A failure resets it to 0."""
    primary_index: int = 0
    """The newest index that the primary has sent."""
    committed_index: int = 0
    """The primary's index that our Raft contains. A failure does not reset it."""
    lag: int = 0
    """The number of rows that differ from the primary's and are not committed yet."""
    failures: int = 0

    @property
    def lag_indexes(self) -> int:
        """How far our index is behind the primary's newest known index."""
        return max(0, self.primary_index - self.committed_index)

    @property
    def problem(self) -> Refusal | None:
        """Why our copy may differ from the primary's; None if the last round made them equal."""
        if self.last_error:
            return Refusal(self.last_error)
        is_checked = self.running and self.last_success
        return None if is_checked else Refusal("the first comparison has not ended yet")


class Replica[Rows](Protocol):
    """One kind of replicated data: how to read it in the primary and how to write it here."""

    async def fetch(self, min_index: int, token: str) -> tuple[int, Rows | None]:
        """Returns the primary's index and rows, when the index exceeds `min_index` or the query times out.

        The rows may be None if the replica knows by their content that there is nothing to commit.
        Raises `ProconsulError` or `TimeoutError`.
        """
        ...

    async def commit(self, rows: Rows, last_index: int, progress: RoundProgress) -> None:
        """Makes our state equal to `rows`. `last_index` is the primary's index up to which we compared.

        With `last_index` 0, compare everything. Call `progress.begin` with the number of commits, and make
        each of them through `progress.apply`. Raises `ProconsulError` or `TimeoutError`.
        """
        ...


class RoundProgress:
    """Limits the rate of commits in one round, and counts how many remain."""

    def __init__(
        self, status: ReplicationStatus, limiter: RateLimiter, log: logging.Logger
    ) -> None:
        self._status = status
        self._limiter = limiter
        self.log = log
        self.is_postponed = False
        """Set it if the commit needs another fetch. The round is then neither a success nor a failure."""

    def log_deleted(self, names: Sequence[str]) -> None:
        """Logs the rows that were just deleted. The names must not be secrets."""
        for batch in batched(names, NAMES_PER_LINE):
            self.log.info("deleted rows that the primary no longer has: %r", batch)

    def begin(self, rows: int) -> None:
        """Sets how many rows differ."""
        self._status.lag = rows

    async def apply(self, commit: Callable[[], Awaitable[object]], rows: int = 1) -> None:
        """Awaits `commit`, which writes `rows` rows, as soon as the rate limit allows it."""
        await self._limiter.wait()
        await commit()
        self._status.lag -= rows


class Replicator:
    """Replicates one kind of data. `status` is shown in reports."""

    def __init__[Rows](
        self,
        name: str,
        replica: Replica[Rows],
        source: ReplicationSource,
        metrics: Metrics,
        wall: Callable[[], float],
        limits: RateLimits | None = None,
        metrics_prefix: str = "",
        is_needed: Callable[[], bool] = lambda: True,
        stands_for: Sequence[Replicator] = (),
    ) -> None:
        """`name` is the logger's name below `proconsul.replication`. `wall` returns Unix seconds.

        `is_needed()` returns False while the datacenter gets no data of this kind. Reports then omit it.
        While this one runs, the replicators in `stands_for` show its status, and their metrics follow it.
        """
        self._stands_for = stands_for
        self.is_needed = is_needed
        limits = limits or RateLimits()
        self._log = logging.getLogger(f"proconsul.replication.{name}")
        self._round_once = partial(self._round, replica)
        self._source = source
        self._metrics = metrics
        self._wall = wall
        self._prefix = metrics_prefix or f"consul.leader.replication.{name.replace('_', '-')}"
        self._limiter = RateLimiter(limits.rounds_per_s, limits.rounds_burst)
        self._apply_limiter = RateLimiter(limits.applies_per_s, limits.applies_burst)
        self.status = ReplicationStatus()
        self.round_ended = Signal()
        self._verified: tuple[str, object] = ("", None)
        """The token and the result of the last check. It is valid while `status.remote_index` is not 0."""
        self._conditions: object = None
        """Those with which the last round began."""

    async def run[Rows](self, replica: Replica[Rows] | None = None) -> None:
        """Replicates until it is cancelled. Each term of leadership starts with a full comparison.

        `replica` replaces the usual one during this run.
        """
        backoff = remote_backoff()
        status = self.status = ReplicationStatus(running=True)
        for other in self._stands_for:
            other.status = status
        try:
            while True:
                await self._limiter.wait()
                token = self._source.token()
                try:
                    await (self._round(replica, token) if replica else self._round_once(token))
                except (ProconsulError, TimeoutError) as error:
                    self._failed(error)
                    async with self._until_source_changes(token):
                        await self._source.appeared.wait(backoff.fail())
                else:
                    backoff.reset()
        finally:
            status.running = False  # the next term may have replaced `self.status`

    async def _round[Rows](self, replica: Replica[Rows], token: str) -> None:
        status = self.status
        fetched = None
        conditions = self._source.conditions()
        if token != self._verified[0] or conditions != self._conditions:
            status.remote_index = 0
        self._conditions = conditions
        async with self._until_source_changes(token):
            fetched = await self._fetch(replica, token, status.remote_index)
        if fetched is None or token != self._source.token():
            status.remote_index = 0
            return
        index, rows = fetched
        status.primary_index = index
        progress = RoundProgress(status, self._apply_limiter, self._log)
        try:
            if rows is not None:
                await replica.commit(rows, status.remote_index, progress)
        except IncompleteCopyError as error:
            self._failed(error)
            status.remote_index = status.committed_index = index
            return
        if not progress.is_postponed:
            status.remote_index = status.committed_index = index
            self._succeeded()

    async def _fetch[Rows](
        self, replica: Replica[Rows], token: str, last: int
    ) -> tuple[int, Rows | None] | None:
        """Returns the primary's index and rows, or None if the round has to start again from index 0."""
        verify = self._source.verify
        if not last:
            self._verified = token, await verify(token) if verify else None
        index, rows = await replica.fetch(last, token)
        if rows is None:  # Nothing will be changed, so no evidence is needed.
            return index, None
        # At a restore, Consul returns the same index and the rows from before it.
        if last and index == last:
            index, rows = await replica.fetch(0, token)
        if index < last:
            self._log.warning(
                "replication remote index moved backwards, forcing a full sync: from=%d to=%d",
                last,
                index,
            )
            return None
        if verify and await verify(token) != self._verified[1]:
            return None
        return index, rows

    @asynccontextmanager
    async def _until_source_changes(self, token: str) -> AsyncIterator[None]:
        """Leaves the block early, without an error, once the token or the conditions have changed."""
        loop = asyncio.get_running_loop()
        limit = asyncio.timeout(None)
        timer: asyncio.TimerHandle

        def poll() -> None:
            nonlocal timer
            if self._source.conditions() != self._conditions:
                limit.reschedule(loop.time())
            elif self._source.token() == token:
                timer = loop.call_later(poll_delay_s(TOKEN_POLL_S), poll)
            else:
                self._log.info("the replication token changed, forcing a full sync")
                limit.reschedule(loop.time())

        timer = loop.call_later(poll_delay_s(TOKEN_POLL_S), poll)
        try:
            async with limit:
                yield
        except TimeoutError:
            if not limit.expired():
                raise
        finally:
            timer.cancel()

    def _succeeded(self) -> None:
        status = self.status
        if status.last_error:
            self._log.info("replication works again")
        status.last_success = self._wall()
        status.failures_in_a_row = 0
        status.last_error = ""
        for loop in self._stands_for or (self,):
            loop.report_round()

    def report_round(self) -> None:
        """Updates the metrics from `status`, and wakes those who wait for the end of a round."""
        status = self.status
        self.round_ended.fire()
        self._metrics.gauge(f"{self._prefix}.status", int(not status.last_error))
        if status.last_error:
            self._metrics.incr(f"{self._prefix}.failures", 1)
        else:
            self._metrics.gauge(f"{self._prefix}.last_success", status.last_success)
            self._metrics.gauge(f"{self._prefix}.index", status.remote_index)
        self._metrics.gauge(f"{self._prefix}.lag", status.lag)
        self._metrics.gauge(f"{self._prefix}.lag_indexes", status.lag_indexes)

    def _failed(self, error: BaseException) -> None:
        status = self.status
        message = str(error) or type(error).__name__
        if message != status.last_error and is_error(message, ForeignPrimaryError):
            self._log.error(
                "replication is suspended: %s: %s", message, diagnose_replication(message).advice
            )
        elif message != status.last_error:
            self._log.warning(
                "replication error (will retry if still leader): %s%s", message, token_hint(message)
            )
        status.last_error = message
        status.last_failure = self._wall()
        status.failures += 1
        status.failures_in_a_row += 1
        status.remote_index = 0
        for loop in self._stands_for or (self,):
            loop.report_round()
