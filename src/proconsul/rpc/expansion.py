"""Identifies the callers of RPC, decodes requests and answers, and counts the memory that these expand to.

A megabyte of msgpack can become sixteen megabytes of objects, and a blocking query keeps them for minutes.
Small messages are not counted. They need less memory than their streams, which are limited.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable, Iterator
from contextlib import contextmanager, nullcontext
from typing import Any, TypeVar, cast

import msgspec

from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.acl.authorizers import require_for_large_request
from proconsul.domain.base import decode, encode
from proconsul.domain.decode_steps import (
    AT_ONCE_BYTES_MAX,
    PIECE_BYTES,
    decode_answer,
    decode_steps,
    is_plain,
    token_in,
    token_in_steps,
)
from proconsul.domain.loose_fields import check_loose_fields
from proconsul.rpc.methods import METHODS
from proconsul.rpc.table import REQUEST_BYTES_MAX, Method, ResponseT
from proconsul.runtime.budget import REQUESTS_BYTES_MAX, Account, ByteBudget, charge
from proconsul.runtime.clients import caller, client, set_if_changed
from proconsul.runtime.scheduler import FairSemaphore, run_steps
from proconsul.util.steps import Steps, Tally, run_to_completion

T = TypeVar("T")

SMALL_READ_BYTES = 512
"""Reads may wait for minutes, so they are counted from this size on, and writes from `PIECE_BYTES` on."""
FREE_BYTES = 16 * 1024
"""How much of a decoded request is not counted."""
QUEUED_BYTES_MIN = 16 * 1024
"""Larger requests wait for a slot before they are decoded, because bytes need less memory than objects."""
DECODED_MAX, DECODED_OF_CLIENT_MAX = 32, 2
"""The number of these slots, and of those for one client."""
ANSWER_EXPANSION = 3
"""About how many bytes of objects one byte of an answer becomes."""
UNIDENTIFIED_BYTES_MAX = 256 << 20
"""The limit for requests above `REQUEST_BYTES_MAX` whose token has not been checked yet."""
WAITING_BYTES_MAX = 128 << 20
"""The limit for large blocking queries that wait for as long as they have asked. A query counts at about
twice its encoded size, and one address may use half of the limit. The queries of one connection therefore
stay below the size at which it is no longer read."""
SHORT_WAIT_NS = 1_000_000_000
"""How long large queries wait beyond that limit. A blocking query may always return early."""
SHORT_WAIT_BYTES = 64 * 1024
"""Above this size, the short wait shrinks in proportion."""


class Admission:
    """Identifies the callers of one server, and decodes their requests within the limits of memory."""

    def __init__(
        self,
        cached_authorizer: Callable[[str], Authorizer | None],
        resolve_authorizer: Callable[[str], Awaitable[Authorizer]],
        *,
        acls: bool,
    ) -> None:
        """`cached_authorizer` returns None for a token that is not known here and now.

        `resolve_authorizer` may ask other servers, and may raise `DomainError`.
        """
        self._acls = acls
        self._cached_authorizer, self._resolve_authorizer = cached_authorizer, resolve_authorizer
        self._memory, self._waiting = (
            ByteBudget[Hashable](REQUESTS_BYTES_MAX),
            ByteBudget[Hashable](WAITING_BYTES_MAX),
        )
        self._unidentified = ByteBudget[Hashable](UNIDENTIFIED_BYTES_MAX)
        self._decoding = FairSemaphore(DECODED_MAX, of_client=DECODED_OF_CLIENT_MAX)

    async def answered(
        self, method: Method, body: bytes, host: str, answer: Callable[[Any, bytes], Awaitable[T]]
    ) -> T:
        """Returns `answer(request, body)`, and counts the request's memory until then.

        Sets the current `client`. Raises `BusyError`, `DomainError` if the token may not send a request of
        this size, and `WireError` if the request is malformed or would be unreadable in the log.
        """
        with Account(self._memory) as account:
            if _is_counted(method, body) or not is_plain(body):
                request = await self._decoded(method, body, host, account)
            else:  # A short, plain body is decoded at once. The tasks of streams are paced already.
                request = run_to_completion(_checked(body, method, None))
            self._identify(host, getattr(request, "token", ""))
            if not account.size or not getattr(request, "min_query_index", 0):
                return await answer(request, body)
            with _limited_wait(self._waiting, host, request, account.size) as limited:
                if limited is not request:
                    body = encode(limited)
                return await answer(limited, body)

    async def _token_in(self, body: bytes) -> str:
        if len(body) <= REQUEST_BYTES_MAX:
            return token_in(body)
        with Account(self._unidentified) as account:
            account.grow_to(len(body), client.get())
            token = await run_steps(token_in_steps(body))
            require_for_large_request(await self._resolve_authorizer(token))
        return token

    def _identify(self, host: str, token: str) -> None:
        """Sets the current `client`. Unknown tokens count as none, or each would get a share of its own."""
        if self._acls and token and self._cached_authorizer(token) is None:
            token = ""
        set_if_changed(client, caller(host, token, acls=self._acls))

    async def _decoded(self, method: Method, body: bytes, host: str, account: Account) -> Any:
        client.set((host,))
        if _is_counted(method, body):
            if self._acls:
                self._identify(host, await self._token_in(body))
            tally = Tally()
            tally.size = 2 * len(body) - FREE_BYTES  # the body, and its texts once more
            account.grow_to(tally.size, client.get())
            steps = account.charged(_checked(body, method, tally), tally, client.get())
        else:
            steps = _checked(body, method, None)
        if is_plain(body):
            return run_to_completion(steps)
        async with self._decoding.slot() if len(body) > QUEUED_BYTES_MIN else nullcontext():
            return await run_steps(steps)


def _is_counted(method: Method, body: bytes) -> bool:
    """Returns True if the memory of a request may count towards the quota of its client."""
    return len(body) > (SMALL_READ_BYTES if method.is_read else PIECE_BYTES)


def _checked(body: bytes, method: Method, tally: Tally | None) -> Steps[Any]:
    request = yield from decode_steps(body, cast("type[Any]", method.request), tally)
    if not method.is_read:
        check_loose_fields(request)
    return request


@contextmanager
def _limited_wait(
    waiting: ByteBudget[Hashable], host: str, request: Any, size: int
) -> Iterator[Any]:
    """Yields a blocking query that holds `size` bytes, with a short wait if `waiting` has no room for it."""
    short_ns = SHORT_WAIT_NS * min(size, SHORT_WAIT_BYTES) // size
    if 0 < request.max_query_time_ns <= short_ns:
        yield request
    elif not waiting.try_add(host, size):
        yield msgspec.structs.replace(request, max_query_time_ns=short_ns)
    else:
        try:
            yield request
        finally:
            waiting.add(host, -size)


def charge_answer(method: str, size: int) -> None:
    """Counts bytes of the long answer to a read for the current request. Raises `BusyError`."""
    if method in METHODS and METHODS[method].is_read:
        charge(size)


async def decoded_answer(method: Method[Any, ResponseT], answer: bytes) -> ResponseT:
    """Decodes the answer of another server. Raises `WireError`, and `BusyError` if it is that of a read.

    The answer to a write is never refused, because the write has happened.
    """
    if len(answer) <= PIECE_BYTES:
        return decode(answer, cast("type[ResponseT]", method.response))
    if not method.is_read:
        return await run_steps(
            decode_answer(answer, cast("type[ResponseT]", method.response)), internal=True
        )
    decoded = await run_steps(decode_answer(answer, cast("type[ResponseT]", method.response)))
    if len(answer) > AT_ONCE_BYTES_MAX:
        charge(ANSWER_EXPANSION * len(answer))
    return decoded
