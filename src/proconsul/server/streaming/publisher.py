"""The event publisher: gives subscribers a snapshot of a result, and then its changes (docs/design/reads.md).

It has the role of Consul's `agent/consul/stream`, but derives events from results instead of commands. When
the watch of a subject fires, its query runs again, once for all subscribers, and the rows are compared. A
subscriber has no queue. It refers to the last version that it got, so a slow one gets one merged delta.

It knows no transport and no other datacenter.

Rows are filtered by ACLs after the comparison. The token is checked before each event, after each change of
the ACLs, and periodically. An index resumes a subscription only if it is current, and newer than the last
restore and the last change of the ACLs. A change costs time in proportion to the instances of its service.
"""

import asyncio
from collections.abc import Callable, Hashable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from proconsul.acl.resolver import TokenResolver
from proconsul.domain.acl.authorizer import EVERYTHING, Authorizer
from proconsul.domain.errors import DomainError, NoLeaderError
from proconsul.rpc.blocking import next_change
from proconsul.runtime.clients import BusyError
from proconsul.runtime.scheduler import checkpoint, run_steps
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.wakeup import Signal
from proconsul.server.streaming.topics import Subject
from proconsul.state.store import Store
from proconsul.state.watch import Watch
from proconsul.util.defaults import ANONYMOUS_SECRET
from proconsul.util.errors import ProconsulError
from proconsul.util.gocase import go_lower
from proconsul.util.steps import Steps, filter_rows

SUBSCRIPTIONS_MAX = 262_144
"""The most views that one server feeds. It refuses further ones as busy."""
NAME_CHARS_MAX = 1024
TOKEN_CHECK_S = 1.0
"""Tokens are checked this often, because they can expire, or change in another datacenter."""
PAUSE_PER_TOKEN_S = 0.001
"""The pause after a check, which keeps frequent changes of the ACLs from occupying the server."""


class SubscriptionResetError(ProconsulError):
    """The subscriber must discard its rows, and subscribe again without an index."""


@dataclass(frozen=True, slots=True)
class Event:
    """A whole result, or the difference to the previous event. Apply `deletes` before `upserts`."""

    index: int
    is_snapshot: bool
    upserts: list[Any]
    deletes: list[Any]
    """The rows as they were before."""
    is_shared: bool = field(default=True, compare=False)
    """False if it was filtered for one subscriber."""
    encodings: dict[str, Any] = field(default_factory=dict, compare=False)
    """A cache for transports. Subscribers that may see all rows get the same event."""


@dataclass(frozen=True, slots=True)
class _Version:
    """The unfiltered result of a subject at one time."""

    serial: int
    rows: dict[Hashable, Any]
    snapshot: Event
    watch: Watch

    def since(self, old: _Version) -> Steps[_Delta]:
        before = old.rows
        after = self.rows
        changed = yield from filter_rows(
            after, lambda key: (row := before.get(key)) is not after[key] and row != after[key]
        )
        gone = yield from filter_rows(before, lambda key: key not in after)
        upserts = [after[key] for key in changed]
        deletes = [before[key] for key in gone]
        replaced = [(before[key], after[key]) for key in changed if key in before]
        return Event(self.snapshot.index, False, upserts, deletes), replaced


type _Delta = tuple[Event, list[tuple[Any, Any]]]
"""An unfiltered event, and the (old, new) pairs of the rows that it replaces."""


class _Feed:
    """The latest version of one subject, which all its subscribers share."""

    def __init__(self, store: Store, subject: Subject, datacenter: str) -> None:
        self._store = store
        self._datacenter = datacenter
        self.subject = subject
        self.subscriptions: dict[Subscription, None] = {}
        self._version: _Version | None = None
        self._deltas: dict[tuple[int, int], _Delta] = {}
        """By the serials of both versions. It is cleared with each new version."""
        self._is_outdated = True
        self._querying = asyncio.Lock()

    async def latest(self) -> _Version:
        if self._is_outdated:
            async with self._querying:
                if self._is_outdated:
                    await self._query()
        assert self._version is not None
        return self._version

    async def _query(self) -> None:
        index, rows, watch = await run_steps(
            self.subject.query(self._store, self._datacenter), internal=True
        )
        serial = self._version.serial + 1 if self._version else 0
        self._version = _Version(serial, rows, Event(index, True, [*rows.values()], []), watch)
        self._deltas = {}
        self._is_outdated = False
        if self.subscriptions:
            watch.add(self._changed)

    def delta(self, old: _Version, new: _Version) -> Steps[_Delta]:
        key = old.serial, new.serial
        if (delta := self._deltas.get(key)) is None:
            delta = self._deltas[key] = yield from new.since(old)
        return delta

    def _changed(self) -> None:
        self._is_outdated = True
        for subscription in self.subscriptions:
            subscription.wake()

    def close(self) -> None:
        if self._version is not None:
            self._version.watch.cancel(self._changed)


class Subscription:
    """One subscriber's position in a subject. Only one task may read it. Call `close` at the end."""

    __slots__ = (
        "_hidden_count",
        "_publisher",
        "_seen",
        "authorizer",
        "feed",
        "is_resumed",
        "subject",
        "token",
        "wake",
    )

    def __init__(
        self,
        publisher: EventPublisher,
        feed: _Feed,
        subject: Subject,
        token: str,
        authorizer: Authorizer,
    ) -> None:
        self._publisher = publisher
        self.feed = feed
        self.token = token
        self.authorizer = authorizer
        self.subject = subject
        """As the subscriber spells it, which ACLs depend on. The feed has it in lower case."""
        self._seen: _Version | None = None
        self._hidden_count = 0
        """The number of rows in `_seen` that ACLs hide. It is wrong if the subscription `is_resumed`."""
        self.is_resumed = False
        """True if the subscriber's index was current. Otherwise, the first event is a snapshot."""
        self.wake: Callable[[], None] = lambda: None
        """Is called when `poll` may have something new. Set it to serve many subscriptions in one task."""

    @property
    def is_filtered(self) -> bool:
        """True if ACLs hide rows as of the last event, and the subscriber may learn that."""
        return self._hidden_count > 0 and self.authorizer.reports_filtering(self.token)

    async def resume(self, index: int) -> None:
        """Skips the snapshot if the result still has this index."""
        version = await self.feed.latest()
        if version.snapshot.index == index and not self.subject.hides_index(self.authorizer):
            self._seen = version
            self.is_resumed = True

    async def next(self) -> Event:
        """Waits for the next event. Raises as `poll` does."""
        woken = asyncio.Event()
        self.wake = woken.set
        while (event := await self.poll()) is None:
            await woken.wait()
            woken.clear()
            await checkpoint()
        return event

    async def poll(self) -> Event | None:
        """Returns the next event, or None if nothing has changed. A delta of health may have only an index.

        Raises `SubscriptionResetError` after a restore, and if the token has other permissions or none.
        """
        old = self._seen
        new = await self.feed.latest()
        if await self._publisher.authorizer_of(self.token) is not self.authorizer:
            raise SubscriptionResetError("subscription reset: the token's permissions have changed")
        if old is new:
            return None
        if old is not None and old.watch.generation != new.watch.generation:
            raise SubscriptionResetError("subscription reset: a snapshot was restored")
        event = await run_steps(self._visible_event(old, new), internal=True)
        self._seen = new
        subject = self.subject
        if event.upserts or event.deletes:
            return event
        if subject.hides_index(self.authorizer):
            return Event(1, True, [], []) if old is None else None
        is_news = old is None or (subject.is_health and old.snapshot.index != event.index)
        return event if is_news else None

    def _visible_event(self, old: _Version | None, new: _Version) -> Steps[Event]:
        event, replaced = (yield from self.feed.delta(old, new)) if old else (new.snapshot, [])
        if self.authorizer.is_unrestricted():
            return event
        is_visible = self.subject.visibility(self.authorizer)
        upserts = yield from filter_rows(event.upserts, is_visible)
        deletes = yield from filter_rows(event.deletes, is_visible)
        was_hidden = yield from filter_rows(replaced, lambda pair: not is_visible(pair[0]))
        remaining = self._hidden_count - len(was_hidden) - (len(event.deletes) - len(deletes))
        self._hidden_count = (remaining if old else 0) + len(event.upserts) - len(upserts)
        if len(upserts) == len(event.upserts) and len(deletes) == len(event.deletes):
            return event
        hidden = yield from filter_rows(
            replaced, lambda pair: is_visible(pair[0]) and not is_visible(pair[1])
        )
        deletes += [row for row, _ in hidden]
        return Event(event.index, event.is_snapshot, upserts, deletes, is_shared=False)

    def delivered_rows(self) -> Steps[list[Any] | None]:
        """Returns the rows that the subscriber has, even after a reset; None before its snapshot."""
        if self._seen is None:
            return None
        return (yield from self._visible_event(None, self._seen)).upserts

    def close(self) -> None:
        """Ends the subscription. It may be called twice."""
        self._publisher.unsubscribe(self)


class EventPublisher:
    """The subscriptions of one server. Writes cost nothing for subjects without subscribers."""

    def __init__(
        self,
        store: Store,
        tokens: TokenResolver,
        has_caught_up: Callable[[], bool],
        datacenter: str = "",
    ) -> None:
        self._store = store
        self._datacenter = datacenter
        self._tokens = tokens
        self._has_caught_up = has_caught_up
        self._feeds: dict[Subject, _Feed] = {}
        self._by_token: dict[tuple[str, Authorizer], set[Subscription]] = {}
        self.count = 0
        """The number of open subscriptions."""
        self._subscribed = Signal()

    async def subscribe(self, subject: Subject, token: str, index: int = 0) -> Subscription:
        """Opens a subscription. `index` is that of the last event which the subscriber has, or 0.

        Raises `NoLeaderError` if this server's state is still incomplete, `BusyError` if it has too many
        subscriptions, and `DomainError` for an invalid token or subject.
        """
        if subject.is_health and not subject.name:
            raise DomainError("Must provide service name")
        if max(len(subject.name), len(subject.peer), len(token)) > NAME_CHARS_MAX:
            raise DomainError(f"a name or token may have at most {NAME_CHARS_MAX} characters")
        if not self._has_caught_up():
            raise NoLeaderError
        authorizer = await self._resolve(token)
        if self.count >= SUBSCRIPTIONS_MAX:
            raise BusyError
        key = subject._replace(name=go_lower(subject.name), peer=go_lower(subject.peer))
        if (feed := self._feeds.get(key)) is None:
            feed = self._feeds[key] = _Feed(self._store, key, self._datacenter)
        subscription = Subscription(
            publisher=self, feed=feed, subject=subject, token=token, authorizer=authorizer
        )
        feed.subscriptions[subscription] = None
        self._by_token.setdefault((token, authorizer), set()).add(subscription)
        self.count += 1
        self._subscribed.fire()
        try:
            if self._identifies_rows(index, token):
                await subscription.resume(index)
        except BaseException:
            subscription.close()
            raise
        return subscription

    def _identifies_rows(self, index: int, token: str) -> bool:
        """Returns False if a restore or other permissions may have given this index other rows."""
        if index <= max(self._store.restored_index, 1):
            return False
        if not self._tokens.enabled:
            return True
        acl = self._store.acl
        is_stored = acl.token_by_secret(token or ANONYMOUS_SECRET).value is not None
        return is_stored and acl.last_change() <= index

    def unsubscribe(self, subscription: Subscription) -> None:
        """Forgets a subscription, and its subject if it was the last one."""
        feed = subscription.feed
        key = (subscription.token, subscription.authorizer)
        if subscription not in feed.subscriptions:
            return
        self.count -= 1
        del feed.subscriptions[subscription]
        if not feed.subscriptions:
            self._feeds.pop(feed.subject).close()
        self._by_token[key].remove(subscription)
        if not self._by_token[key]:
            del self._by_token[key]

    async def _resolve(self, token: str) -> Authorizer:
        if not self._tokens.settings.enabled:
            return EVERYTHING
        return self._tokens.known(token) or await self._tokens.resolve(token)

    async def authorizer_of(self, token: str) -> Authorizer | None:
        """Returns the present permissions of a token, or None if it is not valid."""
        with suppress(ProconsulError):
            return await self._resolve(token)
        return None

    async def watch_tokens(self) -> None:
        """Wakes the subscriptions whose permissions have changed, until it is cancelled."""
        asking: asyncio.Task[None] | None = None
        async with TaskScope("tokens") as scope:
            while self._tokens.settings.enabled:
                if not self._by_token:
                    await self._subscribed.wait(None)
                changes = self._store.acl.changes()
                unknown = []
                for key in list(self._by_token):
                    try:
                        if (present := self._tokens.known(key[0])) is None:
                            unknown.append(key)
                        else:
                            self._wake_if_changed(key, present)
                    except ProconsulError:
                        self._wake_if_changed(key, None)
                    await checkpoint()
                # A slow primary datacenter must not delay the revocation of other tokens.
                if unknown and (asking is None or asking.done()):
                    asking = scope.spawn("resolve", self._check_unknown(unknown))
                await asyncio.sleep(PAUSE_PER_TOKEN_S * len(self._by_token))
                await next_change([changes], TOKEN_CHECK_S)

    async def _check_unknown(self, keys: list[tuple[str, Authorizer]]) -> None:
        for key in keys:
            if key in self._by_token:
                self._wake_if_changed(key, await self.authorizer_of(key[0]))
            await checkpoint()

    def _wake_if_changed(self, key: tuple[str, Authorizer], present: Authorizer | None) -> None:
        if present is not key[1]:
            for subscription in self._by_token.get(key, ()):
                subscription.wake()
