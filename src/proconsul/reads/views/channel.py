"""Keeps the views of one datacenter current by one long poll, and knows their age.

After any failure it opens a new channel, where views that are still current resume without a snapshot.
`server/streaming/endpoints.py` is the other end.

Polls are numbered, and a lost response ends the channel. Views then resume by a hash of their rows, at any
server. A view's age is the time since the last response was made, plus the server's own last contact. A
blocking query for each view would be silent for minutes, and would send all rows at each change.

While no server can be reached, watches wait for their views, since RPCs of their own would double the work of
a returning server. Cached HTTP responses and DNS answers are validated by the versions of their views.
"""

import asyncio
import logging
import math
import random
import secrets
from collections.abc import Awaitable, Callable
from itertools import count, islice
from typing import Protocol

from msgspec.structs import replace

from proconsul.cluster.server_backoff import longest_pause_s
from proconsul.domain.catalog import subscriptions as s
from proconsul.domain.errors import (
    NoLeaderError,
    NoServersError,
    OverloadedError,
    UnknownMethodError,
)
from proconsul.reads.views.view import View, ViewKey
from proconsul.rpc import methods
from proconsul.rpc.dialer import HopError
from proconsul.rpc.routing.cross_dc import CALL_S
from proconsul.rpc.table import Method
from proconsul.runtime.backoff import Backoff
from proconsul.runtime.budget import ByteBudget
from proconsul.runtime.scheduler import run_steps
from proconsul.runtime.scope import TaskScope
from proconsul.util.errors import ProconsulError, RemoteError
from proconsul.util.steps import Steps

log = logging.getLogger("proconsul.client")

BATCH = 64
"""The views in one request. A larger one would need a privileged token."""
LATE_S = 1.0
"""Views are not read any more once a heartbeat is this late."""
SILENT_S = 3.0
"""A channel is given up once a heartbeat is this late, or a whole interval if that is longer."""

# About how often a channel is opened at most: at another server, without a response, and after an error.
MOVE_S = 0.1
RETRY_S = 0.5
REFUSED_S = 5.0

STABLE_S = 10.0
"""Only a channel that has worked this long resets the backoff, because opening it is the expensive part."""

IDLE_AFTER_S = 60.0
"""A channel to another datacenter asks for rare heartbeats once only stale watches have used it this long."""

BUSY_AGE_NS = 30 * 10**9
"""A view of this age is dropped if its server is busy. Otherwise `?cached` would take that for an outage."""


class ChannelRoute(Protocol):
    """Connects a channel to the servers. Deadlines are times on the event loop's clock."""

    async def wait_for_server(self, deadline: float, /) -> None:
        """Returns once a server may be dialled, or at the `deadline`."""
        ...

    async def send[ResponseT](
        self,
        method: Method[s.ChannelRequest, ResponseT],
        request: s.ChannelRequest,
        deadline: float,
        /,
    ) -> ResponseT:
        """Makes one attempt at the server in use. Raises `ProconsulError`, also at the `deadline`."""
        ...


class ViewChannel:
    """The views of one datacenter. `run` feeds them."""

    def __init__(
        self,
        datacenter: str,
        route: ChannelRoute,
        memory: ByteBudget[View],
        members: Callable[[], int],
        *,
        is_remote: bool = False,
    ) -> None:
        """`members()` returns the number of agents in the local datacenter."""
        self._members = members
        self._backoff = Backoff(RETRY_S / 4, longest_pause_s(members()), jitter=0.5)
        """For servers that were reached, so that new channels cannot keep them overloaded."""
        self._datacenter = datacenter
        self._route = route
        self._memory = memory
        self._clock = asyncio.get_running_loop().time
        self.views: dict[ViewKey, View] = {}
        self._by_id: dict[int, View] = {}
        """The views that are not refused."""
        self._ids = count(1)
        self._unsent: dict[int, View | None] = {}
        """The changes that the server does not know yet. None ends a subscription."""
        self._has_unsent = asyncio.Event()
        self.failures = 0
        """The failed attempts since the last response."""
        self.is_refused = False
        """True if the last attempt got an error from a server, so that waiting for the next is useless."""
        self.lacks_leader = False
        """True if that error says only that the servers have no leader."""
        self.connect_error: ProconsulError | None = None
        """The error of the last attempt if it reached no server. An ordinary RPC would get the same."""
        self.prefers_leader = False
        """True once a watch with default consistency has used the channel."""
        self.known_leader = False
        self._current_at = 0.0
        """The live views have all changes that the leader had sent to the server by this time."""
        self._late_at = -math.inf
        self._is_remote = is_remote
        self._read_at = self._clock()
        self._is_idle = False

    def admit_read(self) -> bool:
        """Notes a read that does not wait. Returns False until heartbeats are frequent enough to serve it.

        Only a heartbeat shows that the server still responds, and that a local token is still valid.
        """
        self._read_at = self._clock()
        return not self._is_idle

    def contact(self) -> tuple[bool, int] | None:
        """Returns whether the server knows a leader, and `age_ns`; None if its heartbeat is late."""
        now = self._clock()
        if now >= self._late_at:
            return None
        return self.known_leader, int((now - self._current_at) * 1e9)

    def age_ns(self, view: View) -> int:
        """Returns for how long a view may have missed changes, in nanoseconds."""
        return int((self._clock() - (self._current_at if view.is_live else view.lost_at)) * 1e9)

    def add(self, key: ViewKey) -> View:
        """Subscribes to a new view."""
        view = View(next(self._ids), key)
        self.views[key] = self._by_id[view.id] = self._unsent[view.id] = view
        self._has_unsent.set()
        return view

    def remove(self, view: View) -> None:
        """Forgets a view."""
        self._refuse(view)
        del self.views[view.key]

    def _refuse(self, view: View) -> None:
        """Ends a subscription. The view stays for a while, so that its readers do not subscribe again."""
        view.refuse()
        self._memory.release(view)
        if self._by_id.pop(view.id, None) and not self._unsent.pop(view.id, None):
            self._unsent[view.id] = None
            self._has_unsent.set()

    async def run(self) -> None:
        """Opens one channel after the other, until no view is left."""
        while self.views:
            began = self._clock()
            try:
                error = await self._follow()
            finally:
                self._is_idle = False
                self._late_at = -math.inf
                for view in self._by_id.values():
                    if view.is_live:
                        view.is_live = False
                        view.lost_at = self._current_at
            if self._current_at - began >= STABLE_S:
                self._backoff.reset()
            pause_s = MOVE_S
            if error is not None:
                self._failed(error)
                if self.connect_error is not None:
                    await self._route.wait_for_server(self._clock() + CALL_S)
                else:
                    pause_s = (REFUSED_S if self.is_refused else RETRY_S) * random.uniform(0.5, 1.5)
                    self._backoff.max_s = longest_pause_s(self._members())
                    await self._backoff.wait()
            await asyncio.sleep(began + pause_s - self._clock())

    def _failed(self, error: ProconsulError) -> None:
        log.debug("views are not updated: error=%s", error)
        self.failures += 1
        self.is_refused = isinstance(error, RemoteError)
        self.lacks_leader = isinstance(error, NoLeaderError)
        is_unreachable = isinstance(error, HopError | NoServersError) and not self.is_refused
        self.connect_error = error if is_unreachable else None
        for view in list(self.views.values()):
            is_shut_out = isinstance(error, OverloadedError) and self.age_ns(view) > BUSY_AGE_NS
            if (
                is_shut_out
                or isinstance(error, UnknownMethodError)
                or (self.is_refused and view.rows is None)
            ):
                self.remove(view)
            view.wake()

    async def _follow(self) -> ProconsulError | None:
        """Runs one channel. It ends without an error if calls now go to another server."""
        self._unsent = dict(self._by_id)
        request = s.ChannelRequest(
            datacenter=self._datacenter, channel=secrets.token_hex(16), allow_stale=True
        )
        opened = asyncio.Event()
        async with TaskScope("channel") as scope:
            tasks: list[asyncio.Task[ProconsulError | None]] = [
                scope.spawn(work.__name__, _error_of(work, request, opened))
                for work in (self._poll, self._send_changes)
            ]
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            return done.pop().result()

    async def _poll(self, empty: s.ChannelRequest, opened: asyncio.Event) -> None:
        wait_s = s.IDLE_HEARTBEAT_S if self._is_remote else s.HEARTBEAT_S_MAX
        empty = replace(empty, max_query_time_ns=int(wait_s * 1e9))
        request = await run_steps(self._with_changes(empty), internal=True)
        timeout_s = CALL_S
        for number in count(1):
            request = replace(request, min_query_index=number, prefers_leader=self.prefers_leader)
            sent = self._clock()
            if self._is_remote and not self.prefers_leader and sent > self._read_at + IDLE_AFTER_S:
                request = replace(request, is_idle=True)
            response = await self._route.send(methods.SUBSCRIPTION_POLL, request, sent + timeout_s)
            if not response.is_open or not self.views:
                return
            opened.set()
            await run_steps(self._apply(response, sent), internal=True)
            heartbeat_s = response.heartbeat_ns / 1e9
            request = empty
            timeout_s = heartbeat_s + min(max(SILENT_S, heartbeat_s), s.HEARTBEAT_S_MAX)

    async def _send_changes(self, empty: s.ChannelRequest, opened: asyncio.Event) -> None:
        await opened.wait()
        while True:
            while not self._unsent:
                self._has_unsent.clear()
                await self._has_unsent.wait()
            request = await run_steps(self._with_changes(empty), internal=True)
            if not await self._route.send(
                methods.SUBSCRIPTION_CHANGE, request, self._clock() + CALL_S
            ):
                return

    def _with_changes(self, empty: s.ChannelRequest) -> Steps[s.ChannelRequest]:
        batch = {key: self._unsent.pop(key) for key in list(islice(self._unsent, BATCH))}
        subscribe = []
        unsubscribe = []
        for view_id, view in batch.items():
            if view is None:
                unsubscribe.append(view_id)
            else:
                subscribe.append((yield from view.request()))
        return replace(empty, subscribe=subscribe, unsubscribe=unsubscribe)

    def _apply(self, response: s.ChannelEvents, sent: float) -> Steps[None]:
        is_first = self._late_at == -math.inf
        if is_first:  # no view is live yet, and each may be read as soon as its event is applied
            self._note_contact(response, sent)
        for event in response.events or ():
            if (view := self._by_id.get(event.id)) is None:
                continue
            if event.op is not s.ViewOp.REFUSED:
                yield from view.apply(event)
                self._memory.set(view, view.size)
            is_too_large = view.size > s.VIEW_BYTES_MAX or self._memory.total > self._memory.limit
            if event.op is s.ViewOp.REFUSED or is_too_large:
                self._refuse(view)
        self._note_contact(response, sent)

    def _note_contact(self, response: s.ChannelEvents, sent: float) -> None:
        # Counted from when the poll was sent, a delay on the way can only make the views seem older.
        server_at = min(sent + response.current_ns / 1e9, self._clock())
        self._current_at = server_at - response.last_contact_ns / 1e9
        self._late_at = server_at + response.heartbeat_ns / 1e9 + LATE_S
        self._is_idle = response.heartbeat_ns / 1e9 > s.HEARTBEAT_S_MAX
        self.failures = 0
        self.is_refused = False
        self.connect_error = None
        if self.known_leader and not response.known_leader:
            for view in self._by_id.values():
                view.wake()
        self.known_leader = response.known_leader


async def _error_of(
    work: Callable[..., Awaitable[None]], *arguments: object
) -> ProconsulError | None:
    try:
        await work(*arguments)
    except ProconsulError as error:
        return error.with_traceback(None)
    return None
