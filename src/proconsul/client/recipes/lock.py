"""Acquires a lock, notices its loss, and releases it.

A holder that is cut off cannot learn that its session has expired. So it gives the lock up one TTL after
it sent the last successful renewal, which is before the servers can give the lock to anybody else.
"""

import math
import os
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TypedDict

from proconsul.client.api import calls
from proconsul.client.errors import ApiError, LockConflictError, LockLostError, LockTimeoutError
from proconsul.client.recipes.lease import SessionLease
from proconsul.client.recipes.lock_layouts import (
    LockLayout,
    delete_if_unused,
    detach_data,
    modify_index,
)
from proconsul.client.recipes.routine import (
    Routine,
    is_temporary,
    is_worth_logging,
    new_backoff,
    warn,
    with_timeouts,
)
from proconsul.client.recipes.watch import Watcher

RETRY_S = 1.0
_EXPIRED = "its session could not be renewed in time"
_TAKEN = "its session was destroyed, or its key was changed"


class LockOptions(TypedDict, total=False):
    """The options of locks and elections."""

    timeout_s: float | None
    """How long to wait for the lock. 0 tries once. Default: without limit."""
    fail_fast: bool
    """Raises if the first request fails, instead of waiting for the agent and the servers. Default: False."""
    ttl_s: float
    """The TTL of the session, for which the servers' minimum is usually 10. Default: 15."""
    lock_delay_s: float
    """How long nobody gets a lock after its session was invalidated. Default: 15."""
    session_name: str
    node_checks: Sequence[str]
    """The checks whose failure invalidates the session, possibly before a holder notices. Default: none."""
    monitor_retries: float
    """How many reads of the lock may fail in a row before it counts as lost. Default: any number."""
    on_lost: Callable[[], object] | None
    """Is called once when the lock is lost, possibly on another thread. It must not block."""


class HeldLock:
    """A lock or a leadership, during its block. In a forked child, it counts as lost."""

    def __init__(
        self, key: str, lease: SessionLease, fencing_token: int, on_lost: list[Callable[[], object]]
    ) -> None:
        self.key = key
        self.session = lease.id
        self.fencing_token = fencing_token
        """A number that is greater for each later holder of an exclusive lock."""
        self._lost = threading.Event()
        self._process = os.getpid()
        self._lease = lease
        self._on_lost = on_lost
        self._errors: list[LockLostError] = []

    @property
    def lost(self) -> threading.Event:
        """Is set when the lock is lost."""
        self._notice_fork()
        return self._lost

    @lost.setter
    def lost(self, event: threading.Event) -> None:
        self._lost = event

    def _notice_fork(self) -> None:
        """A child lacks the guards, so it would not learn of a loss. The callbacks are the parent's."""
        if self._process != os.getpid():
            reason = f"belongs to the process {self._process}, and a fork does not inherit it"
            self._errors = [LockLostError(f"the lock {self.key} {reason}")]
            self._lost = threading.Event()  # A thread of the parent may have held its mutex.
            self._lost.set()
            self._process = os.getpid()

    @property
    def is_held(self) -> bool:
        """False once the lock is lost or released. It reads the clock, in case the process was paused."""
        self._notice_fork()
        if self._lease.remaining_s() <= 0 and self._lease.id:
            self.report_loss(_EXPIRED)
        return bool(self._lease.id) and not self._errors

    def check(self) -> None:
        """Raises `LockLostError` if the lock is lost."""
        if not self.is_held and self._errors:
            raise self._errors[0]

    def report_loss(self, reason: str) -> None:
        """Marks the lock as lost. Only the first report from any thread counts."""
        if self._errors:
            return
        error = LockLostError(f"the lock {self.key} is lost: {reason}")
        self._errors.append(error)
        if self._errors[0] is error:
            self.lost.set()
            for callback in self._on_lost:
                callback()


class Contender:
    """One use of a lock: run `acquire`, then all `guards` concurrently, and in any case `release`."""

    def __init__(
        self,
        layout: LockLayout,
        now: Callable[[], float],
        *,
        timeout_s: float | None = None,
        fail_fast: bool = False,
        ttl_s: float = 15.0,
        lock_delay_s: float = 15.0,
        session_name: str = "",
        node_checks: Sequence[str] = (),
        monitor_retries: float = math.inf,
        on_lost: Callable[[], object] | None = None,
    ) -> None:
        if ttl_s <= 0:
            raise ValueError(f"ttl_s must be positive, not {ttl_s}")
        create = calls.session.create(
            name=session_name or f"Lock at '{layout.key}'",
            ttl=f"{ttl_s:g}s",
            lock_delay=f"{lock_delay_s:g}s",
            behavior="delete",  # so that a holder that dies leaves no key
            node_checks=node_checks,
        )
        self._layout = layout
        self._now = now
        self._timeout_s = math.inf if timeout_s is None else timeout_s
        self._fail_fast = fail_fast
        self._ttl_s = ttl_s
        self._monitor_retries = monitor_retries
        self._lease = SessionLease(create, ttl_s, now)
        self._watcher = Watcher(layout.read.with_timeout(ttl_s), now)
        self._has_claimed = False
        self._held: HeldLock | None = None
        self.on_lost = [on_lost] if on_lost else []

    def acquire(self) -> Routine[HeldLock]:
        """Waits for the lock, also through outages. Raises `ApiError`."""
        deadline = self._now() + self._timeout_s
        return with_timeouts(self._wait(deadline), lambda: min(deadline - self._now(), self._ttl_s))

    def _wait(self, deadline: float) -> Routine[HeldLock]:
        backoff = new_backoff()
        if self._fail_fast:
            yield from self._lease.ensure()
        while True:
            try:
                yield from self._lease.ensure()
                token = yield from self._contend(deadline)
            except ApiError as error:
                has_succeeded = bool(self._lease.id)
                if not is_temporary(error, has_succeeded=has_succeeded) or self._now() >= deadline:
                    raise
                if is_worth_logging(backoff):
                    warn(f"acquire {self._layout.key}, and will try again", error)
                yield min(backoff.fail(), deadline - self._now())
            else:
                self._held = HeldLock(self._layout.key, self._lease, token, self.on_lost)
                return self._held

    def _contend(self, deadline: float) -> Routine[int]:
        """Returns the index of the key as soon as a consistent read shows that we hold it."""
        layout = self._layout
        lease = self._lease
        wait_s = 0.0
        while True:
            entries = (yield from self._watcher.poll(wait_s)).result()
            yield from lease.ensure()
            holders = layout.holders(entries)
            if lease.id in holders:
                return modify_index(layout.key, entries)
            wait_s = lease.due_in_s()
            if len(holders) < layout.limit:
                self._has_claimed = True
                if (yield from layout.claim(lease.id, entries)):
                    wait_s = 0
                    continue
                wait_s = min(wait_s, RETRY_S)  # the end of a lock delay wakes no query
            if (left_s := deadline - self._now()) <= 0:
                raise LockTimeoutError(f"{layout.key} is still locked after {self._timeout_s:g} s")
            wait_s = min(wait_s, left_s)

    def guards(self, held: HeldLock) -> list[Routine[None]]:
        """Returns the routines that keep the lock and report its loss."""
        return [self._renew(held), self._monitor(held), self._expire(held)]

    def _renew(self, held: HeldLock) -> Routine[None]:
        yield from self._lease.keep_alive(lambda: held.is_held)
        held.report_loss(_TAKEN)

    def _expire(self, held: HeldLock) -> Routine[None]:
        """Watches the clock. It sends nothing, so no stalled request can delay it."""
        while held.is_held:
            yield self._lease.remaining_s()

    def _monitor(self, held: HeldLock) -> Routine[None]:
        failures = 0
        while held.is_held:
            try:
                entries = (yield from self._watcher.poll()).result()
                failures = 0
                if held.session not in self._layout.holders(entries):
                    held.report_loss(_TAKEN)
            except LockConflictError as error:
                yield from self._keep_data()
                held.report_loss(str(error))
            except ApiError as error:
                failures += 1
                if failures > self._monitor_retries or not is_temporary(error):
                    held.report_loss(str(error))
                yield RETRY_S

    def _keep_data(self) -> Routine[None]:
        try:
            yield from detach_data(self._layout, self._lease.id)
        except ApiError as error:
            warn(f"keep the data in {self._layout.key}", error)

    def release(self) -> Routine[None]:
        """Frees the lock and destroys the session. If that fails, both expire later."""
        return with_timeouts(self._release(), lambda: 2 * self._lease.interval_s)

    def _release(self) -> Routine[None]:
        held = self._held
        was_ours = False
        is_lost = held is not None and not held.is_held
        try:
            if self._has_claimed and not is_lost:
                was_ours = yield from self._layout.release(self._lease.id)
                if held is not None and not was_ours:
                    held.report_loss(_TAKEN)
        except LockConflictError as error:
            yield from self._keep_data()
            if held is not None:
                held.report_loss(str(error))
        except ApiError as error:
            if held is not None:
                warn(f"release {held.key}", error)
        yield from self._lease.destroy()
        if self._has_claimed and self._layout.limit > 1 and not was_ours:
            with suppress(ApiError):  # The list of holders belongs to no session.
                yield from delete_if_unused(self._layout)
