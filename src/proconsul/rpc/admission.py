"""Identifies the callers of RPC, decodes requests and responses, and counts the memory that these expand to.

A megabyte of msgpack can become sixteen megabytes of objects, and a blocking query keeps them for minutes.
Small messages are not counted. They need less memory than their streams, which are limited.
"""

from collections.abc import Awaitable, Callable, Hashable, Iterator
from contextlib import contextmanager
from typing import Any, cast

import msgspec

from proconsul.domain.acl.authorizer import (
    UNPRIVILEGED_BYTES_MAX,
    UNPRIVILEGED_VALUES_MAX,
    Authorizer,
    require_for_large_request,
)
from proconsul.domain.base import decode, encode
from proconsul.domain.catalog.imported import require_imported
from proconsul.domain.codec.decoding import (
    BATCH_BYTES,
    decode_large,
    token_in,
)
from proconsul.domain.log.loose_fields import check_loose_fields
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest, count_request_values
from proconsul.domain.port_forms import may_lack_ports, returns_services, with_default_ports
from proconsul.rpc.methods import policy_of
from proconsul.rpc.table import REQUEST_BYTES_MAX, Method
from proconsul.runtime.budget import REQUESTS_BYTES_MAX, Account, ByteBudget, charge
from proconsul.runtime.clients import caller, client, set_if_changed
from proconsul.runtime.workers import compute
from proconsul.util.nesting import VALUE_BYTES
from proconsul.wire.msgpack_depth import count_values, is_shallow

type Respond = Callable[[Any, bytes], Awaitable[list[bytes]]]
"""Takes a request and its encoding, and returns the encoded response in parts."""
type Serve = Callable[[Any, bytes], Awaitable[Any]]
"""Takes a request and its encoding, and returns the response. That of another server is `Encoded`."""
type Admit = Callable[[Serve], Awaitable[list[bytes]]]
"""Decodes one request, passes it to the given function, and returns the encoded response in parts."""

# Larger requests are counted. Reads have a lower threshold, because they may wait for minutes.
SMALL_READ_BYTES = 512
SMALL_WRITE_BYTES = 2048

FREE_BYTES = 16 * 1024
"""How much of a decoded request is not counted."""

# Requests with more bytes are prescanned on a thread, and those with more values are decoded there.
INLINE_BYTES_MAX = 16 * 1024
INLINE_VALUES_MAX = 4096

INLINE_RESPONSE_BYTES_MAX = 256 * 1024
"""Larger responses are decoded on a thread."""
RESPONSE_EXPANSION = 3
"""About how many bytes of objects one byte of a response becomes."""
UNIDENTIFIED_BYTES_MAX = 256 << 20
"""The limit for requests above `UNPRIVILEGED_BYTES_MAX` whose token has not been checked yet."""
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
        self._cached_authorizer = cached_authorizer
        self._resolve_authorizer = resolve_authorizer
        self._memory = ByteBudget[Hashable](REQUESTS_BYTES_MAX)
        self._waiting = ByteBudget[Hashable](WAITING_BYTES_MAX)
        self._unidentified = ByteBudget[Hashable](UNIDENTIFIED_BYTES_MAX)

    async def admit[T](
        self, method: Method, body: bytes, host: str, respond: Callable[[Any, bytes], Awaitable[T]]
    ) -> T:
        """Returns `respond(request, body)`, and counts the request's memory until then.

        Sets the current `client`. Raises `BusyError`, `DomainError` if the token may not send a request of
        this size, and `WireError` if the request is malformed or would be unreadable in the log.
        """
        with Account(self._memory) as account:
            small_bytes = SMALL_READ_BYTES if method.is_read else SMALL_WRITE_BYTES
            if len(body) <= small_bytes and is_shallow(body):
                request = _decode_request(method, body)
            else:
                request = await self._decode_large(method, body, host, account)
            self._identify(host, getattr(request, "token", ""))
            if not account.size or not getattr(request, "min_query_index", 0):
                return await respond(request, body)
            with _limited_wait(self._waiting, host, request, account.size) as limited:
                if limited is not request:
                    body = encode(limited)
                return await respond(limited, body)

    def _identify(self, host: str, token: str) -> None:
        """Sets the current `client`. Unknown tokens count as none, or each would get a share of its own."""
        if self._acls and token and self._cached_authorizer(token) is None:
            token = ""
        set_if_changed(client, caller(host, token, acls=self._acls))

    async def _decode_large(self, method: Method, body: bytes, host: str, account: Account) -> Any:
        client.set((host,))
        token = await self._check_token(method, body) if self._acls else ""
        self._identify(host, token)
        size = 2 * len(body) - FREE_BYTES  # the body, and its strings once more
        account.grow_to(size, client.get())
        count = count_request_values if method.request is ConfigEntryRequest else count_values
        values = count(body) if len(body) <= INLINE_BYTES_MAX else await compute(count, body)
        if self._acls and values > UNPRIVILEGED_VALUES_MAX:
            require_for_large_request(await self._resolve_authorizer(token))
        account.grow_to(size + values * VALUE_BYTES, client.get())
        if values <= INLINE_VALUES_MAX:
            return _decode_request(method, body)
        return await compute(_decode_request, method, body)

    async def _check_token(self, method: Method, body: bytes) -> str:
        """Returns the request's token. Raises `DomainError` if it may not send this many bytes."""
        if len(body) <= UNPRIVILEGED_BYTES_MAX:
            return token_in(body)
        with Account(self._unidentified) as account:
            account.grow_to(len(body), client.get())
            is_huge = len(body) > REQUEST_BYTES_MAX
            token = await compute(token_in, body) if is_huge else token_in(body)
            authorizer = await self._resolve_authorizer(token)
        if is_huge or not token or not method.lists_own_links:
            require_for_large_request(authorizer)
        return token


def _decode_request(method: Method, body: bytes) -> Any:
    request = decode(body, cast("type[Any]", method.request))
    if not method.is_read:
        check_loose_fields(request)
    return request


@contextmanager
def _limited_wait(
    waiting: ByteBudget[Hashable], host: str, request: Any, size: int
) -> Iterator[Any]:
    """Yields a blocking query that holds `size` bytes, with a short wait if `waiting` has no capacity for
    it."""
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


def charge_response(method: str, size: int) -> None:
    """Counts bytes of the long response to a read for the current request. Raises `BusyError`."""
    if policy_of(method).is_read:
        charge(size)


async def filled_response(method: Method, response: bytes) -> bytes:
    """Returns another server's response with the default ports of its services."""
    response_type: Any = method.response
    if not (returns_services(response_type) and may_lack_ports(response)):
        return response
    is_short = len(response) <= INLINE_RESPONSE_BYTES_MAX
    return with_default_ports(response) if is_short else await compute(with_default_ports, response)


async def decode_response[ResponseT](
    method: Method[Any, ResponseT], response: bytes, request: object = None
) -> ResponseT:
    """Decodes the response of another server. Raises `WireError`, and `BusyError` if it is that of a read.

    The response to a write is never refused, because the write has happened. Pass the `request` if it may
    name a peer: `DomainError` is then raised if the server has ignored that.
    """
    type_ = cast("type[ResponseT]", method.response)
    response = await filled_response(method, response)
    is_short = len(response) <= INLINE_RESPONSE_BYTES_MAX
    decoded = decode(response, type_) if is_short else await compute(decode_large, response, type_)
    if method.is_read and len(response) > BATCH_BYTES:
        charge(RESPONSE_EXPANSION * len(response))
    if method.accepts_peer and getattr(request, "peer_name", None):
        require_imported(decoded)
    return decoded
