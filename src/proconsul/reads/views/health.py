"""Serves `Health.ServiceNodes` from materialized views, as Consul's `agent/rpcclient/health` does.

Whenever a view cannot give the response, the request becomes an ordinary RPC. All errors therefore come from
the servers, and a missing view never looks like a service without instances. Only while no server can be
reached do watches keep waiting for their views, and then report the channel's error.

Views serve `?stale`, `?cached`, DNS with `allow_stale` and the upstreams of proxies. They serve a blocking
query with default consistency only if it has to wait. `?near`, `?merge-central-config`, a service that the
token may not read, and DNS for a service without a passing instance always go to a server.

A server sends a heartbeat every second, or up to every 15 s if it has many clients. Once one is a second
late, only `?cached` and DNS still read the view, and the client tries another server. DNS does so within
`max_stale`, until its token expires. A revoked token gets no further changes, but in another datacenter the
views of a local token last for up to two more heartbeats.
"""

import asyncio
import math
import random
from collections.abc import Awaitable, Callable
from contextvars import Context

from msgspec import UNSET
from msgspec.structs import replace

from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.catalog import types as c
from proconsul.domain.catalog.matching import has_meta, has_tags
from proconsul.domain.catalog.subscriptions import VIEWS_MAX
from proconsul.domain.options import ServiceSpecificRequest
from proconsul.reads.views.channel import ChannelRoute, ViewChannel
from proconsul.reads.views.view import View, ViewKey, ViewVersion
from proconsul.rpc import methods
from proconsul.rpc.blocking import AHEAD_S, wait_s
from proconsul.rpc.dependencies import current
from proconsul.rpc.filters import load_filter
from proconsul.runtime.budget import ByteBudget
from proconsul.runtime.scheduler import run_steps
from proconsul.runtime.scope import TaskScope
from proconsul.settings.limits import BlockingLimits
from proconsul.util.errors import ProconsulError
from proconsul.util.gocase import go_lower
from proconsul.util.steps import filter_rows
from proconsul.util.synchronous import WOULD_WAIT, run_synchronously

BYTES_MAX = 64 << 20
"""The encoded size of all rows. They need about three times as much memory."""
DATACENTERS_MAX = 256
"""A client keeps views of this many datacenters. Reads of further ones go to the servers."""
KEY_CHARS_MAX = 200
"""The limit for the datacenter, the service, the token and the peer together."""

# An unread view expires after `IDLE_S`. The short time applies if it is empty, or capacity is scarce.
SWEEP_S = 10.0
IDLE_S = 1200.0
SHORT_IDLE_S = 60.0

# How long a read waits for the first rows of its view, and how long a blocking query does.
SNAPSHOT_S = 1.0
WATCH_SNAPSHOT_S = 5.0

FAILURES_MAX = 2
"""A blocking query waits for its view until so many attempts to open a channel have failed."""
_LIMITS = BlockingLimits()
_RNG = random.Random()


class ViewResponse(c.IndexedCheckServiceNodes, frozen=True, gc=False):
    """A response that was made from a view."""

    BACKEND = b"streaming"


class HealthViews:
    """The views of a client agent, or a server's in one member of groups. Their tasks run in `scope`."""

    def __init__(
        self,
        datacenter: str,
        route: ChannelRoute,
        fetch: Callable[[ServiceSpecificRequest], Awaitable[c.IndexedCheckServiceNodes]],
        scope: TaskScope,
        limits: BlockingLimits = _LIMITS,
        members: Callable[[], int] = lambda: 1,
        *,
        hold_s: float,
        bytes_max: int | None = None,
    ) -> None:
        """`fetch(request)` makes the ordinary RPC, which waits up to `hold_s` for a server.

        `members()` counts the agents of the datacenter. `bytes_max` replaces `BYTES_MAX`.
        """
        self._hold_s = hold_s
        self._members = members
        self._datacenter = datacenter
        self._route = route
        self._fetch = fetch
        self._scope = scope
        self._limits = limits
        self._channels: dict[str, ViewChannel] = {}
        self._memory = ByteBudget[View](bytes_max or BYTES_MAX)
        self._sweeping: asyncio.Task[None] | None = None

    @property
    def count(self) -> int:
        """The number of views."""
        return sum(len(channel.views) for channel in self._channels.values())

    def contact(self, datacenter: str) -> tuple[bool, int] | None:
        """Returns whether a leader is known and the age in nanoseconds, or None if views are not current."""
        channel = self._channels.get(datacenter or self._datacenter)
        return channel.contact() if channel is not None and channel.admit_read() else None

    def try_read(self, request: ServiceSpecificRequest) -> ViewResponse | None:
        """Returns the response to a stale read if a current view has it, and notes its dependencies."""
        if request.min_query_index or (found := self._view_for(request)) is None:
            return None
        response = run_synchronously(_respond(request, *found))
        if response is None or response is WOULD_WAIT:
            return None
        _note(request, found[1], None)
        return response

    async def read(self, request: ServiceSpecificRequest) -> c.IndexedCheckServiceNodes:
        """Returns the response to any request, which may block. Raises the errors of `fetch`."""
        if (found := self._view_for(request)) is None:
            return await self._fetch(request)
        if request.min_query_index:
            return await self._watch(request, *found)
        await _first_rows(*found)
        return await _respond(request, *found) or await self._fetch(request)

    async def read_cached(
        self, request: ServiceSpecificRequest, authorizer: Authorizer | None
    ) -> tuple[c.IndexedCheckServiceNodes, float | None] | None:
        """Serves `?cached`, also during an outage if the token still has the permissions `authorizer`.

        Returns the response and its `Age` in seconds, which is None for a miss. Returns None without a view.
        """
        request = replace(request, allow_stale=True)
        if (found := self._view_for(request)) is None:
            return None
        channel, view = found
        is_hit = view.rows is not None and view.index > request.min_query_index
        await _first_rows(channel, view)
        if view.is_live and channel.contact() is not None:
            view.authorizer = authorizer
            if view.index <= request.min_query_index:
                return await self._watch(request, channel, view), None
            age_s = 0.0 if channel.known_leader else channel.age_ns(view) / 1e9
            serial = view.serial
            response = await _respond(request, channel, view)
            if response and authorizer and is_hit and not age_s and serial == view.serial:
                _note(request, view, authorizer)
        elif is_hit and authorizer is not None and view.authorizer is authorizer:
            age_ns = channel.age_ns(view)
            response = await _select(request, view, (False, age_ns))
            age_s = age_ns / 1e9
        else:
            return None
        return None if response is None else (response, age_s if is_hit else None)

    async def read_during_outage(
        self, request: ServiceSpecificRequest, max_age_ns: int
    ) -> ViewResponse | None:
        """Returns the last rows of a view that has lost its server, or None. It waits for no server."""
        if (found := self._view_for(request)) is None:
            return None
        channel, view = found
        is_current = view.is_live and channel.contact() is not None
        age_ns = channel.age_ns(view)
        if is_current or age_ns > max_age_ns or (channel.is_refused and not channel.lacks_leader):
            return None
        return await _select(replace(request, with_failover=False), view, (False, age_ns))

    def forget(self, request: ServiceSpecificRequest) -> None:
        """Ends the subscription of a request now, and not only when it has been unused for long."""
        channel = self._channels.get(request.datacenter or self._datacenter)
        if channel is not None and (view := channel.views.get(_key_of(request))) is not None:
            channel.remove(view)

    async def _watch(
        self, request: ServiceSpecificRequest, channel: ViewChannel, view: View
    ) -> c.IndexedCheckServiceNodes:
        """Serves a blocking query. A view never responds with an index below the caller's."""
        clock = asyncio.get_running_loop().time
        known = request.min_query_index
        timeout_s = wait_s(request.max_query_time_ns, self._limits, _RNG)
        began = clock()
        failures = channel.failures
        seen: list[c.CheckServiceNode] | None = None  # the rows at the caller's index
        fails_at = math.inf  # if no server can be reached by then
        channel.prefers_leader |= not request.allow_stale
        if request.filter:  # its errors come before the wait
            await self.read(replace(request, min_query_index=0, allow_stale=True))
        while not view.is_refused and not channel.is_refused:
            deadline = began + timeout_s
            failures = min(failures, channel.failures)
            fails_at = min(fails_at, clock() + self._hold_s) if channel.connect_error else math.inf
            if not view.is_live:
                seen = view.rows if seen is None and view.index == known else seen
                if view.rows is None:
                    deadline = min(deadline, began + WATCH_SNAPSHOT_S)
                if channel.connect_error is not None:
                    if clock() >= fails_at:
                        raise channel.connect_error.with_traceback(None)
                    deadline = min(deadline, fails_at)
                elif channel.failures >= failures + FAILURES_MAX:
                    break
            elif not request.allow_stale and (
                not channel.known_leader or (seen is None and view.index > known)
            ):
                break  # the query would not wait, so it must see all writes that came before it
            elif view.index < known:
                deadline = min(deadline, began + AHEAD_S)  # the view's server may lag
            else:
                seen = view.rows if seen is None else seen
                if view.index > known or view.rows != seen or clock() >= deadline:
                    if (response := await _respond(request, channel, view)) is not None:
                        return response
                    break
            if clock() >= deadline:
                break
            await view.wait(deadline)
        left_s = began + timeout_s - clock()
        # The same index may have other rows now. But a server that lags must get time to catch up.
        if (seen is not None and view.index >= known) or left_s <= 0:
            request = replace(request, min_query_index=0)
        elif clock() - began >= AHEAD_S / 2:
            request = replace(request, max_query_time_ns=int(left_s * 1e9) + 1)
        return await self._fetch(request)

    def _view_for(self, request: ServiceSpecificRequest) -> tuple[ViewChannel, View] | None:
        """Returns the view for a request, and subscribes if necessary; None if no view can serve it."""
        if not _is_eligible(request):
            return None
        datacenter = request.datacenter or self._datacenter
        key = _key_of(request)
        channel = self._channels.get(datacenter)
        if channel is not None and not request.min_query_index and not channel.admit_read():
            return None
        if channel is not None and (view := channel.views.get(key)) is not None:
            view.idle_s = 0.0
            return channel, view
        if (
            len(datacenter + key.service + key.token + key.peer) > KEY_CHARS_MAX
            or self.count >= VIEWS_MAX
        ):
            return None
        channel = channel or self._open(datacenter)
        return None if channel is None or channel.is_refused else (channel, channel.add(key))

    def _open(self, datacenter: str) -> ViewChannel | None:
        if len(self._channels) >= DATACENTERS_MAX or self._scope.closed:
            return None
        channel = ViewChannel(
            datacenter,
            self._route,
            self._memory,
            self._members,
            is_remote=datacenter != self._datacenter,
        )
        self._channels[datacenter] = channel

        async def feed() -> None:
            await channel.run()
            del self._channels[datacenter]

        # In a context of their own, because these tasks belong to no request.
        supervise = self._scope.supervise
        _ = Context().run(supervise, "views", feed)
        self._sweeping = self._sweeping or Context().run(supervise, "unused views", self._sweep)
        return channel

    async def _sweep(self) -> None:
        while self._channels:
            await asyncio.sleep(SWEEP_S)
            is_scarce = max(self.count / VIEWS_MAX, self._memory.total / self._memory.limit) > 0.75
            for channel in self._channels.values():
                for view in list(channel.views.values()):
                    view.idle_s = 0.0 if view.waiters else view.idle_s + SWEEP_S
                    limit_s = IDLE_S if view.rows and not is_scarce else SHORT_IDLE_S
                    if view.is_refused or view.idle_s > limit_s:
                        channel.remove(view)
        self._sweeping = None


def _key_of(request: ServiceSpecificRequest) -> ViewKey:
    return ViewKey(request.service_name, request.connect, request.token, request.peer_name or "")


def _is_eligible(request: ServiceSpecificRequest) -> bool:
    """Returns False if the request needs the leader, or more than the instances of a service."""
    may_lag = not request.with_failover if request.min_query_index else request.allow_stale
    return may_lag and not (
        request.require_consistent
        or request.ingress
        or request.source.node
        or request.merge_central_config
    )


def _note(request: ServiceSpecificRequest, view: View, authorizer: Authorizer | None) -> None:
    """Notes that the response follows from the view as it is now."""
    if (dependencies := current()) is not None:
        dependencies.read(ViewVersion(view, view.serial), view.index)
        dependencies.called(methods.HEALTH_SERVICE_NODES, request, authorizer)


async def _first_rows(channel: ViewChannel, view: View) -> None:
    if not (view.is_live or view.is_refused or channel.failures):
        await view.wait(asyncio.get_running_loop().time() + SNAPSHOT_S)


async def _respond(
    request: ServiceSpecificRequest, channel: ViewChannel, view: View
) -> ViewResponse | None:
    """Returns None unless the view is current enough for the request."""
    contact = channel.contact()
    if contact is None or not view.is_live or 0 < request.max_stale_duration_ns < contact[1]:
        return None
    return await _select(request, view, contact)


async def _select(
    request: ServiceSpecificRequest, view: View, contact: tuple[bool, int]
) -> ViewResponse | None:
    """Returns the rows that a request wants, or None if a server has to add an error or a failover."""
    rows = view.rows
    index = view.index
    is_filtered = view.is_filtered
    if rows is None:
        return None
    tags = frozenset(map(go_lower, request.wanted_tags()))
    meta = request.node_meta_filters

    def matches(row: c.CheckServiceNode) -> bool:
        return has_tags(row.service.tags, tags) and has_meta(row.node.meta, meta)

    if tags or meta:
        rows = await run_steps(filter_rows(rows, matches))
    if request.filter:
        try:
            wanted = await load_filter(request.filter, c.CheckServiceNode)
            rows = await run_steps(wanted.select(rows))
        except ProconsulError:
            return None
    if request.with_failover and not any(row.is_passing for row in rows):
        return None
    return ViewResponse(
        nodes=rows,
        index=index,
        is_filtered=is_filtered or UNSET,
        known_leader=contact[0],
        last_contact_ns=contact[1],
    )
