"""Runs work on the event loop of another thread, so that it and the main loop do not delay each other.

The agent answers requests on its main loop. `LoopThread` runs another one: for Raft and gossip, which must
never wait for a request, or for checks with TLS, whose handshakes must not delay requests. Only calls
(`EventLoop.post`), coroutines (`EventLoop.run`) and results of futures (`settle`) pass between loops. Objects
that belong to one loop are never changed from another.

A server's second loop runs Raft, both gossip pools, the connections through gateways, and the accepting side
of the server port. Data that both threads read is replaced as a whole, and never changed in place. Threads
change every millisecond, so the second loop responds even while the main loop computes for ten seconds. But
one long call into C stops every thread, so work such as encoding a hundred megabytes must be done in batches.

Anybody who reaches the server port can flood the second loop. Both loops therefore serve hosts round-robin
(`net.backlog`), and compute TLS handshakes on a further thread, since one step can take 300 ms.
"""

import asyncio
import logging
import sys
import threading
from collections.abc import Callable, Coroutine
from typing import Any, override

import uvloop

log = logging.getLogger("proconsul.agent")

SWITCH_INTERVAL_S = 0.001
"""How long one thread may run while another one waits for the interpreter (Python's default: 5 ms)."""
STOP_S = 5.0


class EventLoop:
    """A running event loop that this thread or another one can use."""

    def __init__(self, loop: asyncio.AbstractEventLoop | None = None) -> None:
        """The default is the running loop."""
        self._loop = loop if loop is not None else asyncio.get_running_loop()

    @property
    def is_here(self) -> bool:
        """True if this loop runs the caller."""
        return _is_running_here(self._loop)

    def post(self, call: Callable[..., object], *arguments: object) -> None:
        """Calls `call(*arguments)` on that loop, after all earlier posts.

        On the caller's own loop, it is called synchronously. If the loop has ended, nothing happens.
        """
        if self.is_here:
            call(*arguments)
            return
        try:
            self._loop.call_soon_threadsafe(call, *arguments)
        except RuntimeError:
            log.debug("not calling %r, because the event loop has ended", call)

    async def run[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Runs `work` on that loop and returns its result.

        If the caller is cancelled, `work` is cancelled, too, and the caller waits for its end. Then
        `CancelledError` is always raised: `work` may have ended at the same moment, and a caller that got the
        result would continue.
        """
        if self.is_here:
            return await work
        ended: asyncio.Future[asyncio.Task[T]] = asyncio.get_running_loop().create_future()
        tasks: list[asyncio.Task[T]] = []

        def start() -> None:
            tasks.append(self._loop.create_task(work))
            tasks[0].add_done_callback(lambda task: settle(ended, task))

        def cancel() -> None:
            tasks[0].cancel()

        try:
            self._loop.call_soon_threadsafe(start)
        except RuntimeError:
            work.close()
            raise
        cancelled = False
        while not ended.done():
            try:
                await asyncio.wait([ended])
            except asyncio.CancelledError:  # noqa: ASYNC103 - raised below
                cancelled = True
                if self._loop.is_closed():
                    break  # noqa: ASYNC104 - cancelled before `work` began; otherwise it would have ended
                self.post(cancel)
        if not cancelled:
            try:
                return ended.result().result()
            finally:
                # The task keeps its error, whose traceback refers to this frame. That cycle would keep
                # all data of the failed work until the next garbage collection.
                tasks.clear()
                del ended
        if not tasks:
            work.close()
        elif ended.done() and not ended.result().cancelled():
            ended.result().exception()  # reads the error, so that Python does not warn about it
        raise asyncio.CancelledError


class LoopThread(EventLoop):
    """An event loop on its own thread. It starts with the first work and ends with `stop`.

    It does not start earlier because a server checks its log in a forked child, and a process with several
    threads cannot fork safely.
    """

    def __init__(self, name: str) -> None:
        super().__init__(uvloop.new_event_loop())
        self._stopped = asyncio.Event()
        self._thread = threading.Thread(target=self._serve, name=name, daemon=True)

    @override
    def post(self, call: Callable[..., object], *arguments: object) -> None:
        self._start()
        super().post(call, *arguments)

    @override
    async def run[T](self, work: Coroutine[Any, Any, T]) -> T:
        self._start()
        return await super().run(work)

    def _start(self) -> None:
        if self._thread.ident is None:
            sys.setswitchinterval(SWITCH_INTERVAL_S)
            self._thread.start()

    def _serve(self) -> None:
        with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            runner.run(self._until_stopped())

    async def _until_stopped(self) -> None:
        await self._stopped.wait()
        await asyncio.sleep(0)  # aborted transports close in the next loop iteration

    @property
    def has_ended(self) -> bool:
        """True if the loop has ended, so that nothing can run there any more."""
        return self._thread.ident is not None and not self._thread.is_alive()

    async def stop(self) -> None:
        """Stops the loop and everything that runs on it, and waits for the thread. Idempotent."""
        if not self.has_ended:
            self.post(self._stopped.set)
            await asyncio.to_thread(self._thread.join, STOP_S)


def settle[T](
    future: asyncio.Future[T], result: T | None = None, error: BaseException | None = None
) -> None:
    """Sets the result or error of a future that belongs to any loop, unless the future is done."""
    loop = future.get_loop()
    if _is_running_here(loop):
        _settle(future, result, error)
    else:
        EventLoop(loop).post(_settle, future, result, error)


def _is_running_here(loop: asyncio.AbstractEventLoop) -> bool:
    try:
        return asyncio.get_running_loop() is loop
    except RuntimeError:
        return False


def _settle(future: asyncio.Future[Any], result: object, error: BaseException | None) -> None:
    if future.done():
        return
    if error is None:
        future.set_result(result)
    else:
        future.set_exception(error)
        future.exception()  # nobody may be waiting any more, and Python would warn
