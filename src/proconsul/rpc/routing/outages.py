"""Remembers datacenters that do not answer. Calls skip them until they answer a probe.

A server that refuses connections fails immediately. A server that says nothing, because its machine hangs or
the network drops packets, costs every call its whole time limit, and DNS clients give up earlier. If
only one server of a datacenter says nothing, reads that wait for it continue with the next server.
Consul has nothing like this. Replication from such a datacenter restarts as soon as it answers.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from proconsul.rpc.dialer import Destination, HopError
from proconsul.rpc.errors import TransportError
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.time_limit import TimeLimit
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.rpc")

SLOW_S = 1.0
"""If a call takes longer, the datacenter is probed."""
PROBE_S = 2.0
"""How long the servers of a datacenter have to answer a probe."""
PAUSE_S = 1.0
"""The time between two probes."""
UNUSED_S = 60.0
"""A datacenter that is not watched is probed only for this long after its `error` was last read."""
SERVERS_MAX = 3
"""How many servers of a datacenter are probed concurrently."""
PROBED_MAX = 256
"""How many datacenters are probed concurrently. Gossip may report thousands of invented ones as failed."""

type PingDestination = Callable[[Destination, float], Coroutine[Any, Any, bool]]
"""Returns True if the server answers before the deadline (event loop's clock)."""


class Outages:
    """The datacenters that do not answer, each with the error that showed it."""

    def __init__(
        self,
        scope: TaskScope,
        servers: Callable[[str], Sequence[Destination]],
        ping: PingDestination,
        on_end: Callable[[str], None],
        is_watched: Callable[[str], bool] = lambda _datacenter: True,
    ) -> None:
        """`servers(datacenter)` returns the servers to probe. The probes run in `scope`.

        `on_end(datacenter)` is called when calls to a silent datacenter are sent again.
        """
        self._scope = scope
        self._servers = servers
        self._ping = ping
        self._on_end = on_end
        self._is_watched = is_watched
        self._probed: dict[str, float] = {}
        """When each of the probed datacenters was last needed."""
        self._silent: dict[str, ProconsulError] = {}
        self._awaited: dict[Destination, set[TimeLimit]] = {}

    def error(self, datacenter: str) -> ProconsulError | None:
        """Returns the error for calls to a silent datacenter, which are not sent; None for any other."""
        if (error := self._silent.get(datacenter)) is None:
            return None
        self._probed[datacenter] = asyncio.get_running_loop().time()
        return error.with_traceback(None)

    def suspect(self, datacenter: str, error: Exception) -> None:
        """Probes a datacenter that did not answer. It counts as silent if the probe also fails."""
        has_capacity = len(self._probed) < PROBED_MAX
        if has_capacity and datacenter not in self._probed and not self._scope.closed:
            self._probed[datacenter] = asyncio.get_running_loop().time()
            _ = self._scope.spawn(f"probe {datacenter}", self._probe(datacenter, error))

    @contextmanager
    def fail_fast(self, to: Destination, *, blocks: bool = False) -> Iterator[None]:
        """Raises `TimeoutError` in the calls inside as soon as this server turns out to be silent.

        Calls that take long cause a probe of the server, unless they are blocking queries.
        """
        loop = asyncio.get_running_loop()
        reason = TimeoutError("no answer in time")
        doubt = None
        if not blocks:
            doubt = loop.call_later(SLOW_S, self.suspect, to.datacenter, reason)
        call = TimeLimit(loop)  # `_give_up` sets its time
        calls = self._awaited.setdefault(to, set())
        calls.add(call)
        try:
            with call:
                yield
        finally:
            if doubt is not None:
                doubt.cancel()
            call.close()
            calls.discard(call)
            if not calls and self._awaited.get(to) is calls:
                del self._awaited[to]

    async def _probe(self, datacenter: str, error: Exception) -> None:
        skipped = 0
        try:
            while self._is_needed(datacenter) and (servers := self._servers(datacenter)):
                skipped = skipped if skipped < len(servers) else 0
                batch = servers[skipped : skipped + SERVERS_MAX]
                if await self._probe_servers(batch, all_of_them=datacenter not in self._silent):
                    break
                skipped += SERVERS_MAX  # The record lists dead servers until they are revoked.
                if datacenter not in self._silent:
                    self._silent[datacenter] = _skipped(datacenter, error)
                    log.warning(
                        "datacenter is silent, calls to it fail immediately until it responds: "
                        "datacenter=%s error=%s",
                        datacenter,
                        error,
                    )
                    self._give_up([to for to in self._awaited if to.datacenter == datacenter])
                await asyncio.sleep(PAUSE_S)
        finally:
            del self._probed[datacenter]
            if self._silent.pop(datacenter, None) is not None:
                log.info("datacenter is not skipped any more: datacenter=%s", datacenter)
                self._on_end(datacenter)

    def _is_needed(self, datacenter: str) -> bool:
        unused_s = asyncio.get_running_loop().time() - self._probed[datacenter]
        return unused_s < UNUSED_S or self._is_watched(datacenter)

    def _give_up(self, servers: Sequence[Destination]) -> None:
        now = asyncio.get_running_loop().time()
        for to in servers:
            for call in self._awaited.pop(to, ()):
                call.shorten(now)

    async def _probe_servers(self, servers: Sequence[Destination], *, all_of_them: bool) -> bool:
        """Returns True if any server answers.

        `all_of_them`: wait for each server. If only some answer, calls to the others are given up.
        """
        deadline = asyncio.get_running_loop().time() + PROBE_S
        async with TaskScope("probes") as scope:
            pings = [scope.spawn(to.node, self._ping(to, deadline)) for to in servers]
            if all_of_them:
                answers = [await ping for ping in pings]
                if any(answers):
                    silent = [to for to, ok in zip(servers, answers, strict=True) if not ok]
                    self._give_up(silent)
                return any(answers)
            for ping in asyncio.as_completed(pings):
                if await ping:
                    return True
        return False


def _skipped(datacenter: str, error: Exception) -> ProconsulError:
    if isinstance(error, HopError):
        return error  # it names the hop, and the type says that nothing was sent
    return TransportError(
        f"datacenter {datacenter!r} is silent, and is skipped until it answers", safe_to_retry=True
    )
