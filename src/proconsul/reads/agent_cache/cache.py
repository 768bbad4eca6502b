"""The agent's cache keeps responses of servers, and refreshes them (`agent/cache/cache.go`).

An entry has the response to one request: a type of request with its datacenter, token and parameters. For
most types, a blocking query stays open as long as somebody has asked within the last three days. A cached
response is then as fresh as the connection to the servers. Other types keep a response until `max-age` or
`must-revalidate` asks for a newer one. If a refresh fails, the old response stays. After several failures,
the next attempt is delayed.

A client cannot cause many refreshes by asking once. A response that has changed a few times without being
asked for is forgotten, and nothing is stored for callers who may not read a service. If the cache has no
capacity, the servers are asked each time (`CacheEntries`).

A response is given from memory only while its token has the permissions that it had when the response was
fetched. Otherwise the servers are asked again, and check the token themselves.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Hashable
from typing import Any

import msgspec
from msgspec import Struct

from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.errors import AccessDeniedError, DomainError, NoPathToDatacenterError
from proconsul.domain.options import CatalogMeta, QueryMeta, QueryOptions
from proconsul.reads.agent_cache.entries import CacheEntries, CacheEntry, request_bytes
from proconsul.reads.agent_cache.types import HEALTH_SERVICES, CacheType
from proconsul.reads.views.health import HealthViews
from proconsul.rpc.blocking import AHEAD_S
from proconsul.rpc.caller import RpcCaller
from proconsul.runtime.backoff import Backoff, RateLimiter
from proconsul.runtime.clients import client
from proconsul.runtime.scheduler import throttle
from proconsul.runtime.scope import TaskScope
from proconsul.settings.limits import CacheOptions
from proconsul.telemetry.metrics import Metrics
from proconsul.util.clock import Rng
from proconsul.util.defaults import QUERY_RETRY_S

UNREAD_UPDATES_MAX = 3
"""An entry is forgotten after so many new responses that nobody asked for."""
BACKOFF_AFTER = 3
"""After so many failed refreshes, the next one is delayed."""
_NS = 1_000_000_000

type ResolveAuthorizer = Callable[[str], Awaitable[Authorizer | None]]
"""Returns the present permissions of a token: the same object for the same permissions, None for an unknown
token."""


class CacheMeta(Struct, frozen=True):
    """Whether a response came from the cache, and for how long it may be out of date (`age_s`)."""

    hit: bool = False
    age_s: float = 0.0
    index: int = 0


class StaleOrDeadError(DomainError):
    """The servers gave no first response within the time limit of the request."""

    def __init__(self) -> None:
        super().__init__("internal error: response type not correct")


class Cache:
    """`await get(type, request)`; background refreshes live in `scope`."""

    def __init__(
        self,
        rpc: RpcCaller,
        scope: TaskScope,
        rng: Rng,
        metrics: Metrics,
        options: CacheOptions,
        resolve: ResolveAuthorizer,
        views: HealthViews | None = None,
    ) -> None:
        """The health of services gets entries only if `views` cannot serve it."""
        self._rpc = rpc
        self._scope = scope
        self._rng = rng
        self._metrics = metrics
        self._resolve = resolve
        self._views = views
        self._options = options
        self._entries = CacheEntries()
        self._sweep: asyncio.TimerHandle | None = None

    def __len__(self) -> int:
        return len(self._entries)

    def reconfigure(self, options: CacheOptions) -> None:
        """Take over new limits, also for existing entries."""
        if options != self._options:
            self._options = options
            for entry in self._entries:
                entry.limiter = self._limiter()

    async def get[QueryT: QueryOptions, ResponseT](
        self, kind: CacheType[QueryT, ResponseT], request: QueryT
    ) -> tuple[ResponseT, CacheMeta]:
        """The response to `request`, from memory if it may be. Raises what the servers answered.

        A `min_query_index` waits for a newer response, for `max_query_time_ns` at most (0: for ever). The
        wait also ends if the rows change under the same index, and after `AHEAD_S` if the index is lower.
        """
        return await self._from_view(kind, request) or await self._from_entry(kind, request)

    async def _from_view(self, kind: CacheType, request: Any) -> tuple[Any, CacheMeta] | None:
        if self._views is None or kind is not HEALTH_SERVICES:
            return None
        found = await self._views.read_cached(request, await self._resolve(request.token))
        if found is None:
            return None
        response, age_s = found
        missed = "miss_block" if request.min_query_index else "miss_new"
        outcome = missed if age_s is None else "hit"
        self._metrics.incr(f"consul.cache.{kind.name}.{outcome}", 1)
        return response, CacheMeta(age_s is not None, age_s or 0.0, response.index)

    async def _from_entry(self, kind: CacheType, request: QueryOptions) -> tuple[Any, CacheMeta]:
        key = kind.key(request)
        loop = asyncio.get_running_loop()
        wait_ns = request.max_query_time_ns
        deadline = loop.time() + wait_ns / _NS if wait_ns > 0 else math.inf
        first = True
        awaited: CacheEntry | None = None
        seen = None
        while True:
            authorizer = await self._resolve(request.token) if kind.depends_on_permissions else None
            if authorizer is not None and not kind.may_read(authorizer, request):
                return await self._uncached(kind, request, blocks=first)
            entry = self._entries.get(key) or awaited  # which may have been forgotten meanwhile
            if entry is not None and entry.valid and kind.depends_on_permissions:
                # Only servers can resolve a token that is unknown here: another datacenter's, or none.
                is_unresolved = authorizer is None and first
                if is_unresolved or entry.authorizer is not authorizer:
                    self._entries.remove(entry)
                    entry = awaited = None
            is_fresh = entry is not None and entry is awaited and entry.error is None
            if entry is not None and self._satisfies(entry, request, is_fresh, seen):
                return entry.value, self._hit(entry, first)
            if awaited is not None and awaited.error is not None:
                raise awaited.error
            if first:
                missed = "miss_block" if request.min_query_index else "miss_new"
                self._metrics.incr(f"consul.cache.{kind.name}.{missed}", 1)
                first = False
            entry = self._fetch(key, kind, request, authorizer)
            if entry is None:
                return await self._uncached(kind, request, blocks=seen is None)
            awaited = entry
            if entry.valid and kind.blocking:
                seen = entry.value
                if entry.index < request.min_query_index:
                    deadline = min(deadline, loop.time() + AHEAD_S)
            entry.waiting += 1
            try:
                async with asyncio.timeout_at(None if deadline == math.inf else deadline):
                    await entry.changed.wait()
            except TimeoutError:
                return await self._unchanged(entry, kind, request, authorizer)
            finally:
                entry.waiting -= 1

    async def _unchanged(
        self, entry: CacheEntry, kind: CacheType, request: Any, authorizer: Authorizer | None
    ) -> tuple[Any, CacheMeta]:
        """The response when nothing newer came in time. The wait began with `authorizer`."""
        if entry.value is None:
            raise StaleOrDeadError from None
        if kind.depends_on_permissions and await self._resolve(request.token) is not authorizer:
            return await self._uncached(kind, request, blocks=False)
        return entry.value, CacheMeta(index=entry.index)

    async def _uncached(
        self, kind: CacheType, request: Any, *, blocks: bool
    ) -> tuple[Any, CacheMeta]:
        """Asks the servers, and does not cache the response."""
        if not blocks:
            request = msgspec.structs.replace(request, min_query_index=0)
        value, index = await self._query(kind, request)
        return value, CacheMeta(index=index)

    # -- one response

    @staticmethod
    def _satisfies(entry: CacheEntry, request: QueryOptions, is_fresh: bool, seen: Any) -> bool:
        """Returns True if the entry satisfies the request.

        `seen` is its value before the caller's wait. `is_fresh` says that it was fetched during that wait,
        so that another fetch could not give a younger response.
        """
        kind = entry.kind
        if not entry.valid:
            return False
        if kind.blocking and 0 < entry.index <= request.min_query_index:
            return seen is not None and _differ(seen, entry.value)
        if kind.refresh or is_fresh:
            return True
        age = asyncio.get_running_loop().time() - (entry.fetched_at or 0.0)
        return not request.must_revalidate and not 0 < request.max_age_ns < age * _NS

    def _hit(self, entry: CacheEntry, first: bool) -> CacheMeta:
        now = asyncio.get_running_loop().time()
        if first:
            self._metrics.incr(f"consul.cache.{entry.kind.name}.hit", 1)
        since = entry.lost_contact_at if entry.kind.refresh else entry.fetched_at
        entry.expires_at = now + entry.kind.ttl_s
        self._entries.touch(entry)
        return CacheMeta(first, 0.0 if since is None else now - since, entry.index)

    # -- fetching

    def _limiter(self) -> RateLimiter | None:
        rate = self._options.entry_fetch_rate
        return None if rate is None else RateLimiter(rate, self._options.entry_fetch_max_burst)

    def _fetch(
        self, key: Hashable, kind: CacheType, request: Any, authorizer: Authorizer | None
    ) -> CacheEntry | None:
        """Starts to fetch the entry, unless that is in flight. Its `changed` is set when it is done.

        Returns None if there is no capacity for another entry.
        """
        entry = self._entries.get(key)
        if entry is None:
            entry = CacheEntry(
                key=key,
                kind=kind,
                client=client.get(),
                limiter=self._limiter(),
                authorizer=authorizer,
            )
            entry.request_size = request_bytes(request)
            entry.expires_at = asyncio.get_running_loop().time() + kind.ttl_s
            if not self._entries.add(entry):
                return None
            self._sweep_at(entry.expires_at)
            self._metrics.gauge("consul.cache.entries_count", len(self._entries))
        if not entry.fetching:
            entry.fetching = True
            if entry.task is not None:
                entry.task.cancel()  # it only waits for the time of its next refresh
            following = throttle(self._follow(entry, request))
            entry.task = self._scope.spawn(f"cache {kind.name}", following)
        return entry

    async def _follow(self, entry: CacheEntry, request: Any) -> None:
        """Fetch once, or refresh for as long as the entry lives."""
        while True:
            entry.fetching = True
            await self._fetch_once(entry, request)
            # Otherwise these rows would be served once the token has its former permissions again.
            is_mislabelled = (
                entry.kind.depends_on_permissions
                and entry.error is None
                and await self._resolve(request.token) is not entry.authorizer
            )
            entry.fetching = False
            changed, entry.changed = entry.changed, asyncio.Event()
            changed.set()
            if is_mislabelled or not self._should_keep(entry):
                self._entries.remove(entry)
                return
            if not entry.kind.refresh:
                return
            if entry.failures > BACKOFF_AFTER:
                await Backoff(QUERY_RETRY_S, QUERY_RETRY_S, jitter=0.5, rng=self._rng).wait()

    @staticmethod
    def _should_keep(entry: CacheEntry) -> bool:
        """Whether an entry is kept after it was fetched."""
        if (error := entry.error) is not None:
            # A datacenter without a path may return. A group without one was deleted.
            is_group = isinstance(entry.value, CatalogMeta) and entry.value.is_of_group
            is_deleted = is_group and isinstance(error, NoPathToDatacenterError)
            return entry.valid and not is_deleted and not isinstance(error, AccessDeniedError)
        entry.unread_updates = 0 if entry.waiting else entry.unread_updates + 1
        return entry.unread_updates < UNREAD_UPDATES_MAX

    async def _fetch_once(self, entry: CacheEntry, request: Any) -> None:
        kind = entry.kind
        loop = asyncio.get_running_loop()
        try:
            if entry.limiter is not None:
                await entry.limiter.wait()
            value, index = await self._query_entry(entry, request)
        except Exception as error:  # noqa: BLE001 - raised again for the callers
            entry.error = error
            entry.failures += 1
            if kind.refresh and entry.lost_contact_at is None:
                entry.lost_contact_at = loop.time()
            self._count(kind, "fetch_error")
        else:
            entry.error = None
            entry.failures = 0 if index > 0 else entry.failures + 1
            entry.lost_contact_at = None
            self._entries.store(entry, value)
            entry.index = max(index, 1)
            entry.valid = True
            entry.fetched_at = loop.time()
            self._count(kind, "fetch_success")

    async def _query_entry(self, entry: CacheEntry, request: Any) -> tuple[Any, int]:
        """The servers' response and its index (0: it has none)."""
        kind = entry.kind
        changes: dict[str, Any] = {"allow_stale": True} if kind.allow_stale else {}
        if kind.blocking:
            # After a failure, the same index may stand for the data of a restored backup.
            changes["min_query_index"] = entry.index if entry.error is None else 0
            changes["max_query_time_ns"] = int(kind.query_timeout_s * _NS)
        request = msgspec.structs.replace(request, **changes) if changes else request
        return await self._query(kind, request)

    async def _query(self, kind: CacheType, request: Any) -> tuple[Any, int]:
        value = await self._rpc(kind.method, request)
        return value, value.index if isinstance(value, QueryMeta) else 0

    def _count(self, kind: CacheType, what: str) -> None:
        self._metrics.incr(f"consul.cache.{what}", 1)
        self._metrics.incr(f"consul.cache.{kind.name}.{what}", 1)

    # -- the end of entries

    def _sweep_at(self, when: float) -> None:
        if self._sweep is None:
            self._sweep = asyncio.get_running_loop().call_at(when, self._expire)

    def _expire(self) -> None:
        self._sweep = None
        now = asyncio.get_running_loop().time()
        for entry in [entry for entry in self._entries if entry.expires_at <= now]:
            self._metrics.incr("consul.cache.evict_expired", 1)
            self._entries.remove(entry)
        self._metrics.gauge("consul.cache.entries_count", len(self._entries))
        if self._entries:
            self._sweep_at(min(entry.expires_at for entry in self._entries))

    def close(self) -> None:
        """Forget everything; tasks end with their scope."""
        if self._sweep is not None:
            self._sweep.cancel()
        self._entries.clear()


def _differ(old: QueryMeta, new: QueryMeta) -> bool:
    """Returns True if two responses have different rows."""
    names = set(new.__struct_fields__) - set(QueryMeta.__struct_fields__)
    return old is not new and any(getattr(old, name) != getattr(new, name) for name in names)
