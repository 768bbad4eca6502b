"""Runs the event loops of many simulated processes on one thread, in virtual time.

Each process has its own loop object. The running loop therefore identifies the machine whose clock, disk
and address apply, and a crash simply drops the callbacks of one loop: no `finally` block runs.
"""

import asyncio
import logging
from asyncio.sslproto import SSLProtocol
from collections import deque
from collections.abc import Callable, Coroutine
from contextlib import ExitStack, suppress
from contextvars import Context, copy_context
from heapq import heappop, heappush
from itertools import count
from typing import Any

from greenlet import getcurrent, greenlet

from tests.support.simulation.safety import SafetyViolation
lazy from proconsul.raft.store import LmdbStore
lazy from tests.support.simulation.network import Host

log = logging.getLogger("proconsul.simulation")

START_S = 10_000.0
"""Code takes a time of 0 for "long ago"."""
TICK_S = 1e-6
"""The shortest timer. Code that waits for the rest of a time, however small, must see the clock move."""
CALLBACKS_MAX = 500_000
"""More callbacks than this without a timer in between are a livelock."""


class Handle:
    """A scheduled callback."""

    __slots__ = ("args", "at", "callback", "context", "process")

    def __init__(self, process: Process, callback: Any, args: Any, context: Context | None) -> None:
        self.process = process
        self.callback = callback
        self.args = args
        self.context = copy_context() if context is None else context

    def cancel(self) -> None:
        self.callback = self.args = None

    def cancelled(self) -> bool:
        return self.callback is None

    def when(self) -> float:
        return self.at


class _Scenario(greenlet):
    """One of several scenarios that run concurrently."""


class Kernel:
    """The clock and the queues that all processes share. `now` is the monotonic clock."""

    def __init__(self) -> None:
        self.now = START_S
        self.ready: deque[Handle] = deque()
        self.timers: list[tuple[float, int, Handle]] = []
        self.serials = count()
        self.processes: list[Process] = []

    def run(self, seconds: float, is_done: Callable[[], bool] = bool) -> None:
        """Runs all processes for this long, or until `is_done()`."""
        assert current() is None, (
            "simulated code must await, and cannot call the scenario's methods"
        )
        deadline = self.now + seconds
        timers = self.timers
        if isinstance(scenario := getcurrent(), _Scenario):
            scenario.parent.switch(deadline, is_done)
            return
        try:
            while True:
                self._run_ready()
                if is_done():
                    return
                while timers and timers[0][2].callback is None:
                    heappop(timers)
                if not timers or timers[0][0] > deadline:
                    self.now = deadline
                    return
                self.now, _, handle = heappop(timers)
                self.ready.append(handle)
        finally:
            asyncio._set_running_loop(None)

    def skip(self, seconds: float) -> None:
        """Advances all clocks in one step. The timers in between then fire late, in their order."""
        self.now += seconds
        while self.timers and self.timers[0][0] <= self.now:
            self.ready.append(heappop(self.timers)[2])

    def run_concurrently(self, *scenarios: Callable[[], object]) -> None:
        """Calls blocking functions. Whenever one waits in `run`, the others continue."""
        waiting = {_Scenario(scenario): (self.now, bool) for scenario in scenarios}
        while waiting:
            earliest = min(deadline for deadline, _ in waiting.values())
            self.run(earliest - self.now, lambda: any(done() for _, done in waiting.values()))
            for scenario, (deadline, is_done) in list(waiting.items()):
                if deadline <= self.now + TICK_S or is_done():
                    waiting[scenario] = scenario.switch()
                    if scenario.dead:
                        del waiting[scenario]

    def _run_ready(self) -> None:
        ready = self.ready
        running = current()
        for _ in range(CALLBACKS_MAX):
            if not ready:
                return
            handle = ready.popleft()
            if handle.callback is None or not handle.process.is_alive:
                continue
            if handle.process.is_paused:
                handle.process.postponed.append(handle)
                continue
            if handle.process is not running:
                asyncio._set_running_loop(running := handle.process)
            try:
                handle.context.run(handle.callback, *handle.args)
            except Exception:
                log.exception("a callback failed")
        raise SafetyViolation(f"livelock on {running.host.name}: {handle.callback}")

    def close(self) -> None:
        """Unwinds all coroutines now, so that the collector does not do it during another test."""
        for process in self.processes:
            process.kill()
        for process in self.processes:
            asyncio._set_running_loop(process)
            while process.tasks:
                coroutine = process.tasks.pop().get_coro()
                with suppress(BaseException):
                    for _ in range(1000):
                        coroutine.throw(SystemExit())
        asyncio._set_running_loop(None)
        for queue in (self.ready, self.timers, self.processes):
            queue.clear()


class Process(asyncio.AbstractEventLoop):
    """The event loop of one program on a host. Work for threads runs on it, too, and takes no time."""

    def __init__(self, host: Host) -> None:
        self.host = host
        self.kernel = host.network.kernel
        self.is_alive = True
        self.is_paused = False
        self.postponed: list[Handle] = []
        """The callbacks that became ready during the pause."""
        self.tasks: set[asyncio.Task[Any]] = set()
        self.sockets: dict[Any, None] = {}
        self.files = ExitStack()
        """Releases what the operating system would release when the process ends."""
        self.raft_logs: list[LmdbStore] = []
        """Those that are open."""
        self.signals: dict[int, Callable[[], object]] = {}
        self.kernel.processes.append(self)
        host.processes.append(self)

    def kill(self) -> None:
        """Ends the process like SIGKILL."""
        if self.is_alive:
            self.is_alive = False
            self.host.processes.remove(self)
            for socket in list(self.sockets):
                socket.close()
            self.files.close()

    def time(self) -> float:
        return self.kernel.now

    def call_soon(self, callback: Any, *args: Any, context: Context | None = None) -> Handle:
        self.kernel.ready.append(handle := Handle(self, callback, args, context))
        return handle

    call_soon_threadsafe = call_soon

    def call_later(self, delay: float, callback: Any, *args: Any, context: Any = None) -> Handle:
        return self.call_at(self.kernel.now + delay, callback, *args, context=context)

    def call_at(self, when: float, callback: Any, *args: Any, context: Any = None) -> Handle:
        kernel = self.kernel
        handle = Handle(self, callback, args, context)
        handle.at = when
        heappush(kernel.timers, (max(when, kernel.now) + TICK_S, next(kernel.serials), handle))
        return handle

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self)

    def create_task(self, coro: Coroutine[Any, Any, Any], **options: Any) -> asyncio.Task[Any]:
        task = asyncio.Task(coro, loop=self, **options)
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)
        return task

    def run_in_executor(self, _executor: object, func: Any, *args: Any) -> asyncio.Future[Any]:
        def work() -> None:
            try:
                if not result.cancelled():
                    result.set_result(func(*args))
            except Exception as error:  # noqa: BLE001 - raised again where it is awaited
                result.set_exception(error)

        result = self.create_future()
        self.call_soon(work)
        return result

    async def create_server(self, factory: Any, host: str, port: int, **_: Any) -> Any:
        return self.host.listen(self, "tcp", (host, port), factory)

    async def create_connection(
        self, factory: Any, host: str = "", port: int = 0, **options: Any
    ) -> Any:
        if tunnel := options.get("sock"):
            return await tunnel.proxy.connect(self, tunnel.target, factory)
        if not options.get("ssl"):
            return await self.host.connect(self, (host, port), factory)
        protocol = factory()
        handshake = self.create_future()
        name = options["server_hostname"]
        tls = SSLProtocol(self, protocol, options["ssl"], handshake, server_hostname=name)
        transport = tls._app_transport
        try:
            await self.host.connect(self, (host, port), lambda: tls)
            await handshake
        except BaseException:
            transport.close()
            raise
        return transport, protocol

    async def create_datagram_endpoint(self, factory: Any, local_addr: Any) -> Any:
        protocol = factory()
        port = self.host.listen(self, "udp", local_addr, protocol.datagram_received)
        protocol.connection_made(port)
        return port, protocol

    async def getaddrinfo(self, host: str, port: int, **_: Any) -> Any:
        return self.host.resolve(host, port)

    def add_signal_handler(self, sig: int, callback: Any, *args: Any) -> None:
        self.signals[sig] = lambda: self.call_soon(callback, *args)

    def set_exception_handler(self, handler: Any) -> None:
        """Every error is logged, whatever the handler would do."""

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if self.is_alive:
            log.error("%s", context["message"], exc_info=context.get("exception"))

    def get_debug(self) -> bool:
        return False

    def is_closed(self) -> bool:
        return False

    def is_running(self) -> bool:
        return True


current: Callable[[], Any] = asyncio._get_running_loop
"""Returns the process that is running, or None in the code of a scenario."""
