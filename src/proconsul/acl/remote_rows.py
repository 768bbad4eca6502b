"""Tokens, policies and roles that only other servers know.

Client agents ask their servers for them. Servers of a secondary without token replication ask the primary
datacenter. Responses are cached until the ACLs change, at most for their TTL. Concurrent callers that need
the same response share one call. If no server responds, `down_policy` decides whether old responses still
count. This is the part of `ACLResolver` in agent/consul/acl.go that makes calls.
"""

import asyncio
import logging
import math
from collections.abc import Callable, Coroutine, Iterable, Sequence
from typing import Any, NamedTuple

from proconsul.domain import errors
from proconsul.domain.acl.requests import (
    ACLPolicyBatchGetRequest,
    ACLRoleBatchGetRequest,
    ACLTokenGetRequest,
)
from proconsul.domain.acl.types import ID_SECRET, ACLPolicy, ACLRole, ACLToken
from proconsul.domain.error_decoder import wrap_error
from proconsul.rpc import methods
from proconsul.rpc.caller import RpcCaller
from proconsul.rpc.dialer import HopError
from proconsul.rpc.errors import TransportError
from proconsul.runtime.polling import next_poll
from proconsul.runtime.sweeper import Sweeper
from proconsul.settings.acl import AclSettings
from proconsul.telemetry.metrics import Metrics
from proconsul.util.defaults import ANONYMOUS_SECRET, QUERY_RETRY_S
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.acl")


TOKENS_MAX = 10_240
ROWS_MAX = 1024
UNUSED_S = 7 * 86400.0
"""How long a row is kept after its last use. It is long, because `extend-cache` needs it in an outage."""
TTL_FRACTION = 20
"""While ACLs change all the time, cached rows still live for this part of `token_ttl`."""
INDEX_WITHOUT_TOKENS = 1
"""The index of a response from servers that never had a token. They may be about to copy the primary's, so
their refusal does not count during an outage."""


class Environment(NamedTuple):
    """Where a resolver runs."""

    datacenter: str
    acl_datacenter: str
    """The datacenter whose servers are asked."""
    call: RpcCaller
    spawn: Callable[[str, Coroutine[Any, Any, Any]], asyncio.Future[Any]]
    monotonic: Callable[[], float]
    unix_ns: Callable[[], int]
    metrics: Metrics


class AclRemoteError(ProconsulError):
    """No server that knows the token could be asked."""

    @classmethod
    def of(cls, cause: Exception) -> AclRemoteError:
        return wrap_error("Error communicating with the ACL Datacenter", cause, cls)


class TokenChanged(Exception):
    """A token has other policies or roles than its cached copy. It must be looked up again."""


class Until:
    """The time until which a response is valid that was made of several parts; None is forever."""

    def __init__(self) -> None:
        self.deadline: float | None = None

    def limit(self, deadline: float) -> None:
        """One of the parts is valid until `deadline`."""
        self.deadline = deadline if self.deadline is None else min(self.deadline, deadline)


class _CacheEntry[T](NamedTuple):
    value: T | None
    """None if the row does not exist."""
    at: float


class RowCache[T]:
    """The last responses for one kind of rows, by id or secret. If there are too many, the oldest go."""

    def __init__(
        self, noun: str, ttl_s: float, rows_max: int, monotonic: Callable[[], float]
    ) -> None:
        self.noun = noun
        self.ttl_s = ttl_s
        self._rows_max = rows_max
        self._monotonic = monotonic
        self._entries: dict[str, _CacheEntry[T]] = {}
        self._absent: dict[str, _CacheEntry[T]] = {}
        """Rows that do not exist are kept apart, so that invented tokens cannot push out real ones."""
        self._sweeper = Sweeper(self._remove_unused)
        self.expired_at = -math.inf
        """Responses up to this time are used only while the servers are unreachable."""

    def get(self, key: str) -> _CacheEntry[T] | None:
        return self._entries.get(key) or self._absent.get(key)

    def is_fresh(self, response: _CacheEntry[T]) -> bool:
        return response.at > self.expired_at and self._monotonic() - response.at < self.ttl_s

    def put(self, key: str, value: T | None) -> None:
        self.forget(key)
        responses = self._absent if value is None else self._entries
        responses[key] = _CacheEntry(value, self._monotonic())
        if len(responses) > self._rows_max:
            del responses[next(iter(responses))]
        self._sweeper.schedule()

    def _remove_unused(self) -> None:
        """Each use after the TTL stores a row again, also in an outage. So the oldest ones come first."""
        oldest = self._monotonic() - self.ttl_s - UNUSED_S
        for responses in (self._entries, self._absent):
            while responses and responses[key := next(iter(responses))].at < oldest:
                del responses[key]
            if responses:
                self._sweeper.schedule()

    def forget(self, key: str) -> None:
        self._entries.pop(key, None)
        self._absent.pop(key, None)


class RemoteRows:
    """Fetches and caches the rows that only other servers have."""

    def __init__(
        self, settings: AclSettings, environment: Environment, *, may_be_disabled: bool
    ) -> None:
        """With `may_be_disabled`, it trusts servers that say that ACLs are off. Client agents do."""
        self._settings = settings
        self._env = environment
        self.acl_datacenter = self._env.acl_datacenter
        self._may_be_disabled = may_be_disabled
        self._disabled_until = 0.0
        now = environment.monotonic
        self.tokens: RowCache[ACLToken] = RowCache("token", settings.token_ttl_s, TOKENS_MAX, now)
        self.policies: RowCache[ACLPolicy] = RowCache(
            "policy", settings.policy_ttl_s, ROWS_MAX, now
        )
        self.roles: RowCache[ACLRole] = RowCache("role", settings.role_ttl_s, ROWS_MAX, now)
        self._calls: dict[tuple[str, ...], asyncio.Future[Any]] = {}
        """Calls in flight, by what they ask for."""
        self._cached = asyncio.Event()
        """Set when the first token after an expiry is cached."""
        self._index = 0
        """The index of the ACLs in the response for that token; 0 if the servers gave none."""
        self._failed_at = -math.inf
        """When the servers last failed to look up a token, unless they have responded since."""

    async def expire_at_change(self) -> None:
        """Waits until the ACLs may differ from the cached rows, as after a restore, and expires the rows."""
        await self._cached.wait()
        earliest = self._env.monotonic() + self.tokens.ttl_s / TTL_FRACTION
        while not self.are_disabled:
            try:
                await self._read_token(ANONYMOUS_SECRET, self._index)
                break
            except errors.AclNotFoundError:  # later versions of Consul respond like this
                break
            except (ProconsulError, TimeoutError) as error:
                self._note_disabled(error)
                self._index = 0
                await next_poll(QUERY_RETRY_S)
                if _is_lasting_refusal(error):
                    break
        await asyncio.sleep(earliest - self._env.monotonic())
        self._cached.clear()
        for cache in (self.tokens, self.policies, self.roles):
            cache.expired_at = self._env.monotonic()

    def _watch_from(self, index: int) -> None:
        if not self._cached.is_set():
            self._index = index
            self._cached.set()

    def forget(self, noun: str, row_id: str) -> None:
        """Forget a `token` (given by its secret), `policy` or `role`."""
        caches: tuple[RowCache[Any], ...] = (self.tokens, self.policies, self.roles)
        next(cache for cache in caches if cache.noun == noun).forget(row_id)

    @property
    def are_disabled(self) -> bool:
        """Whether a server said recently that ACLs are off."""
        return self._disabled_until > self._env.monotonic()

    # -- tokens ----------------------------------------------------------------------------

    async def token(self, secret: str, until: Until) -> ACLToken | None:
        """A token, or None if it does not exist. Raises `AclRemoteError`, `PermissionDeniedError`.

        A cached "not found" is used only while no server responds, since the token may have been too new.
        """
        known = self.tokens.get(secret)
        metrics = self._env.metrics
        now = self._env.monotonic
        if known is not None and known.value and self.tokens.is_fresh(known):
            metrics.incr("consul.acl.token.cache_hit", 1)
            until.limit(known.at + self.tokens.ttl_s)
            return known.value
        metrics.incr("consul.acl.token.cache_miss", 1)
        call = self._shared(("token", secret), lambda: self._fetch_token(secret, known))
        if known is not None and known.value and self._refreshes_in_background:
            until.limit(now())
            return known.value
        token: ACLToken | None = await _result(call)
        until.limit(now() + self.tokens.ttl_s)
        return token

    async def _read_token(self, secret: str, min_index: int = 0) -> Any:
        request = ACLTokenGetRequest(
            datacenter=self.acl_datacenter,
            token_id=secret,
            token_id_type=ID_SECRET,
            token=secret,
            allow_stale=True,
            min_query_index=min_index,
        )
        try:
            response = await self._env.call(methods.ACL_TOKEN_READ, request)
        except HopError, TransportError, TimeoutError, errors.NoServersError:
            self._failed_at = self._env.monotonic()
            raise
        self._failed_at = -math.inf
        return response

    async def _fetch_token(
        self, secret: str, known: _CacheEntry[ACLToken] | None
    ) -> ACLToken | None:
        try:
            response = await self._read_token(secret)
        except (ProconsulError, TimeoutError) as error:
            self._watch_from(0)
            self._note_disabled(error)
            if isinstance(error, errors.AclNotFoundError):
                self.tokens.put(secret, None)
                return None
            if known is not None and self._extends:
                self.tokens.put(secret, known.value)
                return known.value
            if known is not None and self.tokens.is_fresh(known):
                return known.value
            self.tokens.forget(secret)
            raise AclRemoteError.of(error) from error
        self._watch_from(response.index)
        token: ACLToken | None = response.token
        if token is not None and token.local and response.source_datacenter != self._env.datacenter:
            self.tokens.put(secret, None)
            raise errors.PermissionDeniedError(
                f'This is a local token in datacenter "{response.source_datacenter}"'
            )
        if token is None and response.index <= INDEX_WITHOUT_TOKENS:
            self.tokens.forget(secret)
        else:
            self.tokens.put(secret, token)
        return token

    # -- policies and roles ----------------------------------------------------------------

    async def linked[T](
        self, cache: RowCache[T], token: ACLToken, ids: Iterable[str], until: Until
    ) -> list[T]:
        """The `policies` or `roles` (given by their `cache`) of a token that exist.

        Raises `AclRemoteError`, `AclNotFoundError`, `TokenChanged`.
        """
        found: list[T] = []
        missing: list[str] = []
        old: dict[str, T | None] = {}
        now = self._env.monotonic()
        for row_id in ids:
            known = cache.get(row_id)
            if known is None:
                missing.append(row_id)
            elif cache.is_fresh(known):
                until.limit(known.at + cache.ttl_s)
                found += _existing([known.value])
            else:
                old[row_id] = known.value
        if not missing and not old:
            return found
        wanted = [*missing, *old]
        call = self._shared(
            (cache.noun, token.secret_id, *wanted),
            lambda: self._fetch_linked(cache, token.secret_id, wanted, old),
        )
        if not missing and self._refreshes_in_background:
            until.limit(now)
            return found + _existing(old.values())
        until.limit(now + cache.ttl_s)
        fetched: list[T] = await _result(call)
        return found + fetched

    async def _fetch_linked[T](
        self, cache: RowCache[T], secret: str, ids: list[str], old: dict[str, T | None]
    ) -> list[T]:
        options: dict[str, Any] = {
            "datacenter": self.acl_datacenter,
            "token": secret,
            "allow_stale": True,
        }
        rows: Sequence[ACLPolicy | ACLRole]
        try:
            if cache is self.policies:
                policies = ACLPolicyBatchGetRequest(policy_ids=ids, **options)
                rows = (await self._env.call(methods.ACL_POLICY_RESOLVE, policies)).policies or ()
            else:
                roles = ACLRoleBatchGetRequest(role_ids=ids, **options)
                rows = (await self._env.call(methods.ACL_ROLE_RESOLVE, roles)).roles or ()
        except errors.AclNotFoundError as error:
            self.tokens.put(secret, None)
            raise errors.AclNotFoundError from error
        except errors.PermissionDeniedError as error:
            self.tokens.forget(secret)
            raise TokenChanged from error
        except (ProconsulError, TimeoutError) as error:
            self._note_disabled(error)
            if self._extends and len(old) == len(ids):
                for row_id, value in old.items():
                    cache.put(row_id, value)
                return _existing(old.values())
            raise AclRemoteError.of(error) from error
        by_id: dict[str, Any] = {row.id: row for row in rows}
        for row_id in ids:
            cache.put(row_id, by_id.get(row_id))
        return list(by_id.values())

    # -- calls -----------------------------------------------------------------------------

    def _shared(
        self, key: tuple[str, ...], fetch: Callable[[], Coroutine[Any, Any, Any]]
    ) -> asyncio.Future[Any]:
        """The call that is in flight for `key`, or a new one."""
        call = self._calls.get(key)
        if call is None:
            call = self._calls[key] = self._env.spawn(f"acl {key[0]}", _outcome(fetch()))
            call.add_done_callback(lambda _: self._calls.pop(key, None))
        return call

    @property
    def _extends(self) -> bool:
        """Whether old responses count while nobody gives new ones."""
        return self._settings.down_policy in {"extend-cache", "async-cache"}

    @property
    def _refreshes_in_background(self) -> bool:
        """True if expired rows are used without waiting. In an outage, a wait would return the same rows."""
        is_down = self._env.monotonic() - self._failed_at < self.tokens.ttl_s
        return self._settings.down_policy == "async-cache" or (self._extends and is_down)

    def _note_disabled(self, error: Exception) -> None:
        if self._may_be_disabled and isinstance(error, errors.AclDisabledError):
            ttl_s = self._settings.disabled_ttl_s
            log.debug("ACLs disabled on upstream servers, will retry: retry_interval=%gs", ttl_s)
            self._disabled_until = self._env.monotonic() + ttl_s


def _is_lasting_refusal(error: Exception) -> bool:
    """A branch may not ask the primary for tokens. It tries to until its own copies have arrived."""
    is_outage = isinstance(error, errors.UncheckedTokenError)
    return isinstance(error, errors.PermissionDeniedError) and not is_outage


def _existing[T](rows: Iterable[T | None]) -> list[T]:
    return [row for row in rows if row is not None]


async def _outcome(fetch: Coroutine[Any, Any, Any]) -> Any:
    """The response or the error, as a value: a failed call may have nobody left who waits for it."""
    try:
        return await fetch
    except (ProconsulError, TokenChanged) as error:
        return error


async def _result(call: asyncio.Future[Any]) -> Any:
    """The response of a shared call. Raises its error."""
    found = await asyncio.shield(call)
    if isinstance(found, Exception):
        raise found
    return found
