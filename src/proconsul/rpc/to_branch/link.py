"""Makes one call into or out of a branch. The connection pool has no other path for such a call."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, cast

from proconsul.domain.base import decode, encode
from proconsul.domain.codec.decoding import BATCH_BYTES
from proconsul.domain.errors import OutcomeUnknownError, UnknownMethodError
from proconsul.rpc.methods import METHODS
from proconsul.rpc.table import Method
from proconsul.rpc.to_branch import responses
from proconsul.rpc.to_branch.requests import TokenTranslation, translated
from proconsul.runtime.budget import ByteBudget
from proconsul.runtime.workers import compute
from proconsul.util.errors import RemoteError, WireError

type Meter = Callable[[int], None]
"""Is called with the size of each further part of a long response. It raises to end the call."""
type Transmit = Callable[[bytes, Meter | None], Awaitable[bytes]]

BUFFERED_BYTES_MAX = 256 << 20
"""The limit for the long responses that all branches have begun to send. Short ones are always accepted."""
BRANCH_BYTES_MAX = 32 << 20
"""The share of one branch."""
INLINE_BYTES_MAX = BATCH_BYTES // 4
"""Larger messages are decoded on a thread."""

# A blocking query takes at least this time, plus that of its bytes, so that no index makes a watch spin.
WATCH_S_MIN = 0.1
WATCH_BYTES_PER_S = 1 << 20


class BranchLink:
    """Translates the requests of one server, and bounds and checks the responses of branches."""

    def __init__(self) -> None:
        self._buffered = ByteBudget[str](BUFFERED_BYTES_MAX)

    async def call(
        self, translation: TokenTranslation, name: str, body: bytes, transmit: Transmit
    ) -> bytes:
        """Returns the body of the response. Raises `ProconsulError`.

        The request is encoded anew. That drops unknown and repeated fields, and the entity tag of its token.
        """
        if (method := METHODS.get(name)) is None:
            raise UnknownMethodError(f"method {name}")
        request = await _by_size(body, partial(decode, body, cast("type[Any]", method.request)))
        send = partial(transmit, encode(translated(request, translation)))
        if not translation.branch:
            return await send(None)
        clock = asyncio.get_running_loop().time
        began = clock()
        try:
            response = await self._receive(method, request, translation.branch, send)
        except responses.BranchResponseError as error:
            if method.is_read:
                raise
            raise OutcomeUnknownError(str(error)) from None
        except RemoteError as error:
            raise responses.checked_error(str(error), translation.branch) from None
        if getattr(request, "min_query_index", 0):
            await asyncio.sleep(began + WATCH_S_MIN + len(response) / WATCH_BYTES_PER_S - clock())
        return response

    async def _receive(
        self, method: Method, request: Any, branch: str, send: Callable[[Meter], Awaitable[bytes]]
    ) -> bytes:
        buffered = self._buffered
        size = 0

        def meter(more: int) -> None:
            nonlocal size
            size += more
            buffered.add(branch, more)
            try:
                responses.require_size(size, responses.RESPONSE_BYTES_MAX)
            except WireError as error:
                raise responses.BranchResponseError(branch, error) from None
            if buffered.held(branch) > BRANCH_BYTES_MAX or buffered.total > buffered.limit:
                raise responses.BranchResponseError(branch, "too many long ones are in flight")

        try:
            body = await send(meter)
            check = partial(responses.checked_response, method, request, body, branch)
            return await _by_size(body, check)
        finally:
            buffered.add(branch, -size)


async def _by_size[T](message: bytes, work: Callable[[], T]) -> T:
    return work() if len(message) <= INLINE_BYTES_MAX else await compute(work)
