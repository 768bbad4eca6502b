"""One backoff for each server that a client agent cannot connect to, which all of its callers share.

During a server's pause, dials fail immediately with the last error, and calls go to another server. If all
servers pause, callers wait for the first that may be dialled again. Errors that a server sends are not
handled here, since they concern one request. gRPC's channels have such a backoff too
(doc/connection-backoff.md in grpc/grpc).
"""

import asyncio
import math
from collections.abc import Callable
from typing import NamedTuple

from proconsul.cluster.router import Router
from proconsul.cluster.server_meta import ServerMeta
from proconsul.net.stream import PushStream
from proconsul.rpc.dialer import Destination, Dialer, HopError, Purpose
from proconsul.runtime.backoff import Backoff
from proconsul.runtime.wakeup import Signal

FIRST_PAUSE_S = 0.25
PAUSE_S_MAX = 1.0
"""This much later at most, a client finds a server that has returned before gossip missed it."""
RETRIES_PER_S = 200
"""In a large datacenter, pauses grow until all clients together retry about this often."""


def longest_pause_s(members: int) -> float:
    """Returns the limit of a client's pauses in a datacenter of so many agents."""
    return max(PAUSE_S_MAX, members / RETRIES_PER_S)


class _Pause(NamedTuple):
    failures: int
    """In a row."""
    ends_at: float
    error: HopError


class ServerBackoff:
    """The `Dialer` of a client's connection pool, and its choice of a server."""

    def __init__(
        self, datacenter: str, router: Router, dialer: Dialer, members: Callable[[], int]
    ) -> None:
        """`members()` counts the agents of the datacenter."""
        self._datacenter = datacenter
        self._router = router
        self._dialer = dialer
        self._members = members
        self._pauses: dict[str, _Pause] = {}
        """By node, for the servers that the router knows and whose last dial has failed."""
        self._changed = Signal()

    async def dial(self, to: Destination, purpose: Purpose, deadline: float) -> PushStream:
        """Returns a new stream. Raises `HopError`, during a pause without an attempt.

        Only the pool's shared connections back off. A probe must report the present state.
        """
        if purpose is not Purpose.RPC_MULTI:
            return await self._dialer.dial(to, purpose, deadline)
        if self._ends_at(to.node) > _now():
            raise self._pauses[to.node].error.with_traceback(None)
        try:
            stream = await self._dialer.dial(to, purpose, deadline)
        except HopError as error:
            if self._router.server_at(to.datacenter, to.address) is not None:
                self._pause(to.node, error)
            raise
        self.reset(to.node)
        return stream

    def reset(self, node: str) -> None:
        """Ends a server's backoff, and wakes the waiting callers. Call it when gossip reports the server."""
        self._pauses.pop(node, None)
        self._changed.fire()

    def is_paused(self, server: ServerMeta) -> bool:
        """Returns True if the server may not be dialled now."""
        return self._ends_at(server.node) > _now()

    def choose(self) -> ServerMeta | None:
        """Returns the router's first server without a pause, or else any. Returns None if none is known."""
        if self._pauses:
            for server in self._router.servers(self._datacenter):
                if not self.is_paused(server):
                    return server
                self._router.failed(server)  # so that calls do not return when its pause ends
        return self._router.find_route(self._datacenter)

    async def wait_for_server(self, deadline: float) -> None:
        """Returns once a known server has no pause, or at `deadline` on the event loop's clock."""
        while True:
            servers = self._router.servers(self._datacenter)
            wake_at = min([deadline, *(self._ends_at(server.node) for server in servers)])
            if wake_at <= _now():
                return
            await self._changed.wait(wake_at - _now())

    def _ends_at(self, node: str) -> float:
        return self._pauses[node].ends_at if node in self._pauses else -math.inf

    def _pause(self, node: str, error: HopError) -> None:
        failures = self._pauses[node].failures if node in self._pauses else 0
        longest_s = longest_pause_s(self._members())
        backoff = Backoff(FIRST_PAUSE_S, longest_s, jitter=0.5, failures=failures)
        self._pauses[node] = _Pause(failures + 1, _now() + backoff.delay_s(), error)


def _now() -> float:
    return asyncio.get_running_loop().time()
