"""Runs routines for `Client`, on the caller's thread and on background threads.

A forked child may unwind through its parent's blocks, as gunicorn's workers do. It then releases nothing.
"""

import os
import threading
import time
from collections.abc import Generator, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

from proconsul.client.call import ApiCall
from proconsul.client.errors import ApiError, ClientClosedError
lazy from proconsul.client.recipes.lock import Contender, HeldLock
lazy from proconsul.client.recipes.registration import Registrant
lazy from proconsul.client.recipes.routine import Routine
lazy from proconsul.client.recipes.watch import Watcher

if TYPE_CHECKING:
    from proconsul.client.sync import Client


class _StoppedError(Exception):
    """Ends a background thread."""


def run_routine[T](client: Client, routine: Routine[T], stop: threading.Event | None = None) -> T:
    """Returns the result of a routine. Once `stop` is set, the routine is not resumed."""
    outcome: object = None
    while not (stop and stop.is_set()):
        try:
            step = (
                routine.throw(outcome) if isinstance(outcome, ApiError) else routine.send(outcome)
            )
        except StopIteration as end:
            result: T = end.value
            return result
        sleep = stop.wait if stop else time.sleep
        try:
            outcome = client.send(step) if isinstance(step, ApiCall) else sleep(max(step, 0))
        except ApiError as error:
            outcome = error
    raise _StoppedError


@contextmanager
def in_background(
    client: Client, routines: Iterable[Routine[None]], *, join: bool = False
) -> Iterator[None]:
    """Runs each routine on a thread during the block. With `join`, its end waits for calls in flight."""
    stop = threading.Event()

    def run(routine: Routine[None]) -> None:
        with suppress(_StoppedError):
            run_routine(client, routine, stop)

    process = os.getpid()
    threads = []
    try:
        for routine in routines:
            thread = threading.Thread(target=run, args=[routine], name=__package__, daemon=True)
            thread.start()
            threads.append(thread)
        yield
    finally:
        if os.getpid() == process:
            stop.set()
            for thread in threads if join else ():
                thread.join()


def changes[T](client: Client, watcher: Watcher[T]) -> Generator[T]:
    """Yields each new result until the client is closed."""
    with suppress(ClientClosedError):
        while True:
            yield run_routine(client, watcher.next_change())


@contextmanager
def holding(client: Client, contender: Contender) -> Iterator[HeldLock]:
    """Holds a lock during the block. Raises `LockLostError` at its end if the lock was lost."""
    process = os.getpid()
    try:
        held = run_routine(client, contender.acquire())
        with in_background(client, contender.guards(held)):
            yield held
    finally:
        if os.getpid() == process:
            run_routine(client, contender.release())
    if os.getpid() == process:
        held.check()


@contextmanager
def registered(client: Client, registrant: Registrant) -> Iterator[str]:
    """Keeps a service registered during the block, and yields its ID."""
    process = os.getpid()
    try:
        run_routine(client, registrant.start())
        with in_background(client, [registrant.keep_alive()], join=True):
            yield registrant.id
    finally:
        if os.getpid() == process:
            run_routine(client, registrant.deregister())
