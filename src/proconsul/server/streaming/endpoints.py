"""`Subscription.*`: carries all subscriptions of a client agent in one long poll (docs/design/reads.md).

A channel is the set of these subscriptions. Its events travel only in the responses to its polls, one poll at
a time, which gives them their order and the server backpressure. An idle subscription has no task or timer.
"""

import asyncio
import logging
import math
from collections import OrderedDict
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial

from msgspec import Raw

from proconsul.domain.base import encode
from proconsul.domain.catalog import subscriptions as s
from proconsul.domain.errors import DomainError, PermissionDeniedError
from proconsul.rpc import methods
from proconsul.rpc.forward import Forwarding
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime.budget import ByteBudget
from proconsul.runtime.clients import BusyError
from proconsul.runtime.polling import next_poll
from proconsul.runtime.scheduler import checkpoint, run_steps
from proconsul.runtime.time_limit import TimeLimit
from proconsul.server.context import ServerContext
from proconsul.server.streaming.forwarding import ForwardedChannels
from proconsul.server.streaming.publisher import (
    Event,
    EventPublisher,
    Subscription,
    SubscriptionResetError,
)
from proconsul.server.streaming.topics import Subject, Topic
from proconsul.server.subsystem import Subsystem
from proconsul.util.errors import ProconsulError
from proconsul.util.steps import Steps

log = logging.getLogger("proconsul.server")

CHANNELS_MAX = 32_768
"""The most channels of all clients together. They are counted by the caller's address."""
VIEWS_MAX = 262_144
"""The limit for all channels together, including views that are not subscribed yet. One address gets half."""
CHANNEL_CHARS = 32
VIEW_CHARS_MAX = 256
HEARTBEATS_PER_S = 250
"""With many channels, heartbeats become rarer, so that they use only a few percent of the CPU."""
IDLE_S = 10.0
"""A channel is closed if the next poll takes this long to arrive, or up to twice as long."""

# The size and the time for the changes in a response, and again for its new subscriptions.
RESPONSE_BYTES = 128 * 1024
RESPONSE_S = 0.5

EVENT_S = 2.0
"""The time limit for one event. Its token may have to be resolved in another datacenter."""
RESUMED_PER_READ = 16
"""So many unchanged views count as one read, because a client resumes all at each change of servers."""
ENCODING_S = 5.0
"""How long encoded rows are kept for other subscribers."""


class _Channel:
    """The subscriptions of one client agent."""

    def __init__(self, publisher: EventPublisher, host: str, admit: Callable[[], None]) -> None:
        """`admit()` counts a new view against the rate limit, and may raise `DomainError`."""
        self.host = host
        self._admit = admit
        self._resumed = 0
        self._publisher = publisher
        self._loop = asyncio.get_running_loop()
        self.views: dict[int, s.ViewRequest] = {}
        self._subscriptions: dict[int, Subscription] = {}
        self.pending = OrderedDict[int, float]()
        """The views that may have an event, and since when. The oldest is first."""
        self._new = OrderedDict[int, float]()
        """The views that are not subscribed yet. Their own queue keeps them from delaying changes."""
        self._woken: asyncio.Future[None] | None = None
        self.polls = 0
        self.heartbeat_s = 0.0
        self.idle_since = self._loop.time()
        """Infinite during a poll."""

    def add(self, view: s.ViewRequest) -> None:
        if self.views.setdefault(view.id, view) is view:
            self._new[view.id] = self._loop.time()
            self._wake()

    def remove(self, view_id: int) -> None:
        self.views.pop(view_id, None)
        self._new.pop(view_id, None)
        self._unsubscribe(view_id)

    def _unsubscribe(self, view_id: int) -> None:
        self.pending.pop(view_id, None)
        if (subscription := self._subscriptions.pop(view_id, None)) is not None:
            subscription.close()

    def _mark(self, view_id: int) -> None:
        self.pending.setdefault(view_id, self._loop.time())
        self._wake()

    def _wake(self) -> None:
        if self._woken is not None and not self._woken.done():
            self._woken.set_result(None)

    async def next_events(self) -> list[s.ViewEvent]:
        """Waits for events until the next heartbeat."""
        deadline = self._loop.time() + self.heartbeat_s
        while True:
            if not self.pending and not self._new:
                self._woken = self._loop.create_future()
                timer = self._loop.call_at(deadline, self._wake)
                try:
                    await self._woken
                finally:
                    timer.cancel()
            if not self.pending and not self._new:
                return []
            events = await self._collect(self.pending)
            if self._new:
                events += await self._collect(self._new)
            if events or self._loop.time() >= deadline:
                return events

    async def _collect(self, queue: OrderedDict[int, float]) -> list[s.ViewEvent]:
        events = []
        size = 0
        until = self._loop.time() + RESPONSE_S
        with closing(TimeLimit(self._loop)) as limit:
            while queue and size < RESPONSE_BYTES and self._loop.time() < until:
                view = self.views[queue.popitem(last=False)[0]]
                try:
                    with limit.until(self._loop.time() + EVENT_S):
                        event = await self._next_event(view)
                except (ProconsulError, TimeoutError) as error:
                    log.debug("subscription ended: service=%r error=%r", view.service, error)
                    self._unsubscribe(view.id)
                    event = s.ViewEvent(view.id, s.ViewOp.REFUSED)
                if event is not None:
                    events.append(event)
                    size += sum(map(len, event.upserts or ()))
                if len(queue) % 16 == 15:
                    await checkpoint()
        return events

    async def _next_event(self, view: s.ViewRequest) -> s.ViewEvent | None:
        """Subscribes at the first call, and again after a reset."""
        digest = view.digest
        if (subscription := self._subscriptions.get(view.id)) is not None:
            with suppress(SubscriptionResetError):
                return await self._poll(view.id, subscription)
            self._unsubscribe(view.id)
            digest = ""
        else:
            if not digest or self._resumed % RESUMED_PER_READ == 0:
                self._admit()
            self._resumed += bool(digest)
        peer, name = view.imported or ("", view.service)
        subject = Subject(Topic.CONNECT if view.connect else Topic.HEALTH, name, peer=peer)
        subscription = await self._publisher.subscribe(subject, view.token)
        if self.views.get(view.id) is not view:
            subscription.close()
            return None
        self._subscriptions[view.id] = subscription
        subscription.wake = partial(self._mark, view.id)
        if subject.hides_index(subscription.authorizer):
            raise PermissionDeniedError  # proxies recognise a hidden service by the ordinary response
        event = await self._poll(view.id, subscription)
        assert event is not None  # the first one is a snapshot
        if digest:
            if digest == s.digest_of(event.upserts or ()):
                return s.ViewEvent(
                    view.id, s.ViewOp.DELTA, event.index, is_filtered=event.is_filtered
                )
            self._admit()
        return event

    async def _poll(self, view_id: int, subscription: Subscription) -> s.ViewEvent | None:
        if (event := await subscription.poll()) is None:
            return None
        if (upserts := event.encodings.get("rpc")) is None:
            upserts = await run_steps(_encode_rows(event))
            if event.is_shared and len(subscription.feed.subscriptions) > 1:
                event.encodings["rpc"] = upserts
                self._loop.call_later(ENCODING_S, event.encodings.pop, "rpc", None)
        deletes = [[row.node.node, row.service.id] for row in event.deletes]
        op = s.ViewOp.SNAPSHOT if event.is_snapshot else s.ViewOp.DELTA
        return s.ViewEvent(
            id=view_id,
            op=op,
            index=event.index,
            upserts=upserts,
            deletes=deletes,
            is_filtered=subscription.is_filtered,
        )


def _encode_rows(event: Event) -> Steps[list[Raw]]:
    rows: list[Raw] = []
    size = 0
    for row in event.upserts:
        if "rpc" in event.encodings:  # another subscriber was faster
            rows = event.encodings["rpc"]
            break
        rows.append(Raw(encode(row)))
        if (size := size + len(rows[-1])) > s.VIEW_BYTES_MAX:
            raise DomainError(f"the instances have more than {s.VIEW_BYTES_MAX} bytes")
        yield
    return rows


class Channels:
    """The channels of one server. Their requests have no token, because each view has its own."""

    def __init__(
        self, context: ServerContext, publisher: EventPublisher, routes: Forwarding
    ) -> None:
        self._context = context
        self._publisher = publisher
        self._routes = routes
        self._channels: dict[str, _Channel] = {}

        # These count channels and views by the caller's address.
        self._opened = ByteBudget[str](CHANNELS_MAX)
        self._views = ByteBudget[str](VIEWS_MAX)

        self._clock = asyncio.get_running_loop().time

    def _admit(self, source: tuple[str, int] | None) -> None:
        self._routes.request_limits.admit(methods.HEALTH_SERVICE_NODES, source)

    async def change(self, request: s.ChannelRequest, call: Call) -> bool:
        """Adds and removes views. Returns False if the channel is unknown."""
        channel = self._channels.get(request.channel)
        if channel is None or not (request.subscribe or request.unsubscribe):
            self._admit(call.source)
        else:
            self._change(channel, request)
        return channel is not None

    def _change(self, channel: _Channel, request: s.ChannelRequest) -> None:
        before = len(channel.views)
        added = request.subscribe or ()
        if any(view.chars > VIEW_CHARS_MAX for view in added):
            raise DomainError(f"a subscription may have at most {VIEW_CHARS_MAX} characters")
        if before + len(added) > 2 * s.VIEWS_MAX or (
            added and not _has_share(self._views, channel.host, len(added))
        ):
            raise BusyError
        for view_id in request.unsubscribe or ():
            channel.remove(view_id)
        for view in added:
            channel.add(view)
        self._views.add(channel.host, len(channel.views) - before)

    async def poll(self, request: s.ChannelRequest, call: Call) -> s.ChannelEvents:
        """Returns the next events. A poll that fails or is abandoned closes its channel."""
        arrived = self._clock()
        channel = self._channels.get(request.channel)
        if channel is None and request.min_query_index == 1:
            channel = self._open(request.channel, call.source)
        if (
            channel is None
            or channel.idle_since == math.inf
            or request.min_query_index != channel.polls + 1
        ):
            self._admit(call.source)
            return s.ChannelEvents(is_open=False)
        channel.polls = channel.polls + 1
        channel.idle_since = math.inf
        try:
            self._change(channel, request)
            events = await channel.next_events()
        except BaseException:
            self._close(request.channel)
            raise
        now = channel.idle_since = self._clock()
        spread_s = len(self._channels) / HEARTBEATS_PER_S
        asked_s = (request.heartbeat_ns or 0) / 1e9
        channel.heartbeat_s = min(max(spread_s, asked_s, s.HEARTBEAT_S_MIN), s.HEARTBEAT_S_MAX)
        if request.is_idle:
            channel.heartbeat_s = s.IDLE_HEARTBEAT_S
        current_s = next(iter(channel.pending.values()), now) - arrived
        times_ns = int(current_s * 1e9), int(channel.heartbeat_s * 1e9)
        leader = self._routes.leader() if request.prefers_leader else None
        return s.ChannelEvents(
            True, events, *times_ns, *self._context.contact(), leader.node if leader else ""
        )

    def _open(self, name: str, source: tuple[str, int] | None) -> _Channel:
        self._admit(source)
        if len(name) != CHANNEL_CHARS:
            raise DomainError(f"the name of a channel must have {CHANNEL_CHARS} characters")
        host = source[0] if source else ""
        if not _has_share(self._opened, host, 1):
            raise BusyError
        self._opened.add(host, 1)
        admit = partial(self._admit, source)
        channel = self._channels[name] = _Channel(self._publisher, host, admit)
        return channel

    def _close(self, name: str) -> None:
        channel = self._channels.pop(name)
        self._opened.add(channel.host, -1)
        self._views.add(channel.host, -len(channel.views))
        for view_id in list(channel.views):
            channel.remove(view_id)

    async def expire(self) -> None:
        """Closes the channels that nobody polls, until it is cancelled."""
        while True:
            await next_poll(IDLE_S)
            for name, channel in list(self._channels.items()):
                if channel.idle_since + IDLE_S <= self._clock():
                    self._close(name)
                    await checkpoint()
            self._context.metrics.gauge("consul.streaming.subscriptions", self._publisher.count)


def _has_share(budget: ByteBudget[str], host: str, count: int) -> bool:
    """No address gets more than remains free, so that some is left for all others."""
    return budget.held(host) + count <= budget.limit - budget.total


def streaming(
    context: ServerContext,
    publisher: EventPublisher,
    has_channels: Callable[[str], bool],
    routes: Forwarding,
) -> Subsystem:
    """All of `Subscription`. `has_channels(datacenter)` is True if all servers there know these methods."""

    def prepare(request: s.ChannelRequest) -> s.ChannelRequest:
        if request.datacenter in {"", context.datacenter}:
            return request
        if context.is_branch or not has_channels(request.datacenter):
            raise DomainError(s.UNSUPPORTED)
        return forwarded.prepare(request)

    channels = Channels(context, publisher, routes)
    forwarded = ForwardedChannels(routes)
    return Subsystem(
        [
            Endpoint(
                methods.SUBSCRIPTION_POLL, Cost.ROWS, channels.poll, prepare, needs_token=False
            ),
            Endpoint(
                methods.SUBSCRIPTION_CHANGE, Cost.POINT, channels.change, prepare, needs_token=False
            ),
        ],
        loops={"subscribers' tokens": publisher.watch_tokens, "idle channels": channels.expire},
    )
