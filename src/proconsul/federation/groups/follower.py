"""Keeps one read of one member current, with the caller's token.

The instances of a service come through a materialized view where the member serves those. All else
is an ordinary blocking query. Both take the same route as a direct request of the caller, and so return the
same rows. "Follower" has nothing to do with Raft here.

A lost connection alone does not make a member silent, so a restart of one of its servers drops no instance.
"""

import asyncio
from collections.abc import Callable, Hashable
from contextvars import Context
from copy import replace
from typing import Any, NamedTuple

from proconsul.domain.catalog.subscriptions import ChannelRequest
from proconsul.domain.errors import (
    AccessDeniedError,
    DatacenterNotAvailableError,
    DomainError,
    NoLeaderError,
    NoPathToDatacenterError,
)
from proconsul.federation.groups.rows import GroupSubject, MemberRows, member_rows
from proconsul.reads.views.health import HealthViews
from proconsul.rpc import methods
from proconsul.rpc.caller import RpcCaller
from proconsul.rpc.errors import TransportError
from proconsul.rpc.follow import FIRST_RETRY_S
from proconsul.rpc.routing.outages import Outages
from proconsul.rpc.table import Method
from proconsul.runtime.backoff import Backoff
from proconsul.runtime.budget import ByteBudget
from proconsul.runtime.clients import BusyError, client
from proconsul.runtime.scheduler import run_steps
from proconsul.runtime.scope import TaskScope
from proconsul.server.context import ServerContext
from proconsul.util.defaults import QUERY_RETRY_S
from proconsul.util.errors import ProconsulError

FIRST_RESPONSE_S = 2.0
"""How long readers wait for a member's first response. It may need a new connection through two gateways."""
STARTING_S = 15.0
"""For this long after its start, a server that has no route to a member may still be about to find one."""
HEARTBEAT_NS = 5 * 10**9
"""A heartbeat takes about 1 kB on the link. A silent member is noticed after two intervals and a probe."""
REDIAL_S = 0.5
FIRST_WAITS_S = (1, 8, 64)
"""The timeouts of a follower's first blocking queries. They are short because a change of the token's
policies starts a new follower, and reaches the member at about the same time. If it arrives there between two
queries, it does not wake the second one, which returns the new rows only at its timeout."""
UNCHANGED_S = 0.1
"""A blocking query that brings nothing new takes at least this long, so that no member makes us spin. So does
each one to a branch, which can invent changes."""
BRANCH_VIEWS_BYTES_MAX = 2 << 20
"""The limit for the views of one branch, which also hold rows that are refused. Further reads use queries."""
MEMORY_FACTOR = 3
"""Decoded rows need about this many times their encoded size."""


class MemberRoutes(NamedTuple):
    """How a server reaches the members of groups."""

    call: RpcCaller
    """Makes a call as a client of this server would. It must not have the server's own privileges."""
    has_channels: Callable[[str], bool]
    """Returns True if this server may subscribe to views in a datacenter."""
    outages: Outages
    scope: TaskScope
    started_at: float
    """When the server started, on the event loop's clock."""


class MemberLink:
    """The state that all followers of one member share. It is also the `ChannelRoute` of their views."""

    def __init__(self, name: str, context: ServerContext, routes: MemberRoutes) -> None:
        self.name = name
        self._context = context
        self._routes = routes
        self._views = HealthViews(
            datacenter=context.datacenter,
            route=self,
            fetch=lambda request: routes.call(methods.HEALTH_SERVICE_NODES, request),
            scope=routes.scope,
            limits=context.blocking_limits,
            hold_s=3 * REDIAL_S,
            bytes_max=BRANCH_VIEWS_BYTES_MAX if self.is_branch else None,
        )
        self.followers = 0
        self.overdue: set[MemberFollower] = set()
        """The followers whose first response is late, until the member responds to any follower.

        While there are any, nobody waits for a new one.
        """

    @property
    def is_branch(self) -> bool:
        return self._context.membership.roles.is_branch(self.name)

    def awaits_route(self, error: Exception) -> bool:
        """Returns True if the error may only mean that this server has not found the member again yet."""
        return (
            isinstance(error, NoPathToDatacenterError | DatacenterNotAvailableError)
            and asyncio.get_running_loop().time() < self._routes.started_at + STARTING_S
            and self.name in self._context.groups.datacenters()
        )

    async def read(self, method: Method, request: Any) -> Any:
        """Returns the member's response. Raises `ProconsulError` and `TimeoutError`."""
        if method is methods.HEALTH_SERVICE_NODES and self._routes.has_channels(self.name):
            return await self._views.read(request)
        return await self._routes.call(method, request)

    def forget(self, method: Method, request: Any) -> None:
        """Ends the subscription behind `read`, if there is one."""
        if method is methods.HEALTH_SERVICE_NODES:
            self._views.forget(request)

    async def wait_for_server(self, _deadline: float) -> None:
        await asyncio.sleep(REDIAL_S)

    async def send[ResponseT](
        self, method: Method[ChannelRequest, ResponseT], request: ChannelRequest, deadline: float
    ) -> ResponseT:
        """Makes one call of a channel. A missed heartbeat makes the server probe the member."""
        try:
            async with asyncio.timeout_at(deadline):
                return await self._routes.call(method, replace(request, heartbeat_ns=HEARTBEAT_NS))
        except TimeoutError:
            error = TransportError("no response in time", safe_to_retry=True)
        if self.name != self._context.datacenter:
            self._routes.outages.suspect(self.name, error)
        raise error


class MemberFollower:
    """The last rows of one subject in one member, as one token sees them.

    It reads once with `stale`, and then blocks with default consistency. After a failure it reads once
    again, and only that read decides whether the member is silent:

        event                                   rows       `failure`    `lacks_leader`
        a response                              replaced   None         None if a leader is known
        the blocking query fails                kept       unchanged    set if that was the reason
        the read after it fails                 kept       set          unchanged
        a branch's rows are refused             kept       set          None
        the member refuses the token            dropped    set          unchanged
    """

    def __init__(
        self,
        link: MemberLink,
        subject: GroupSubject,
        token: str,
        memory: ByteBudget[Hashable],
        scope: TaskScope,
    ) -> None:
        """Begins to follow. Its rows count in `memory` for the current client."""
        self.link = link
        self._method = subject.method
        self._request = replace(subject.request, datacenter=link.name, token=token)
        self._memory = memory
        self._owner = client.get()
        self.last: MemberRows | None = None
        self.failure: Exception | None = None
        """The first error since the last response. Later ones would wake all watchers for nothing."""
        self.lacks_leader: NoLeaderError | None = None
        self.age_ns = 0
        """For how long the member has had no leader, as of its last response."""
        self.listeners: dict[Callable[[], None], None] = {}
        """The functions to call after each change of `last`, `failure` or `lacks_leader`."""
        link.followers += 1
        if link.overdue:
            self.failure = TimeoutError()
        # The timer and the task outlive the request, so they must not inherit its context.
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(FIRST_RESPONSE_S, self._time_out, context=Context())
        self._task = Context().run(scope.supervise, "group member", self._follow)

    @property
    def is_loading(self) -> bool:
        """True while readers should wait for the first response."""
        return self.last is None and self.failure is None

    def stop(self) -> None:
        """Ends the query and frees the rows."""
        self._task.cancel()
        self._timer.cancel()
        self.link.overdue.discard(self)
        self._keep(None)
        self.link.forget(self._method, self._request)
        self.link.followers -= 1

    async def _follow(self) -> None:
        backoff = Backoff(FIRST_RETRY_S, QUERY_RETRY_S)
        clock = asyncio.get_running_loop().time
        index = 0
        waits_s = iter(FIRST_WAITS_S)
        while True:
            began = clock()
            request = replace(self._request, min_query_index=index, allow_stale=not index)
            if index:
                request = replace(request, max_query_time_ns=next(waits_s, 0) * 10**9)
            try:
                response = await self.link.read(self._method, request)
                is_changed = await self._accept(response)
            except (ProconsulError, TimeoutError) as error:
                self._fail(error.with_traceback(None), was_blocking=bool(index))
                index = 0
            else:
                if index:
                    backoff.reset()
                if index and (self.link.is_branch or not is_changed):
                    await asyncio.sleep(began + UNCHANGED_S - clock())
                index = 0 if self.lacks_leader else max(response.index, 1)
            if not index:
                await backoff.wait()

    async def _accept(self, response: Any) -> bool:
        """Returns True if the response has changed anything."""
        link = self.link
        link.overdue.clear()
        steps = member_rows(response, link.name, is_branch=link.is_branch)
        try:
            rows = await run_steps(steps, internal=True)
        except DomainError as error:
            # Until the rows change, another read would bring the same ones. So the next one must block.
            self._fail(error.with_traceback(None), was_blocking=False)
            self.lacks_leader = None
            return False
        before = self.last, self.failure, self.lacks_leader
        if rows != self.last:
            self._keep(rows)
        self._timer.cancel()
        link.overdue.discard(self)
        self.failure = None
        self.lacks_leader = None if response.known_leader else self.lacks_leader
        self.age_ns = 0 if response.known_leader else max(response.last_contact_ns, 0)
        is_changed = before != (self.last, self.failure, self.lacks_leader)
        if is_changed:
            self._notify()
        return is_changed

    def _keep(self, rows: MemberRows | None) -> None:
        """Replaces `last`. Raises `BusyError` if the rows have grown and there is no capacity."""
        growth = MEMORY_FACTOR * ((rows.size if rows else 0) - (self.last.size if self.last else 0))
        if growth > 0 and self._memory.held(self._owner) >= self._memory.free:
            raise BusyError
        self._memory.add(self._owner, growth)
        self.last = rows

    def _fail(self, error: Exception, *, was_blocking: bool) -> None:
        if self.is_loading and self.link.awaits_route(error):
            return  # Readers wait for the next attempts, until `_time_out`.
        before = self.last, self.failure, self.lacks_leader
        self._timer.cancel()
        if isinstance(error, AccessDeniedError):
            self.link.overdue.discard(self)
            self._keep(None)
            is_known = isinstance(self.failure, AccessDeniedError)
            self.failure = self.failure if is_known else error
        elif not was_blocking:
            self.failure = self.failure or error
        elif isinstance(error, NoLeaderError):
            self.lacks_leader = error
        if before != (self.last, self.failure, self.lacks_leader):
            self._notify()

    def _time_out(self) -> None:
        self.link.overdue.add(self)
        if self.failure is None:
            self.failure = TimeoutError()
            self._notify()

    def _notify(self) -> None:
        for listener in self.listeners:
            listener()
