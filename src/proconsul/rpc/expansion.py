"""Decodes the requests and answers of RPC, and counts the memory that they expand to (`drivers.quota`).

A megabyte of msgpack can become sixteen megabytes of objects, and a blocking query keeps them for minutes.
Small messages are not counted. They need less memory than their streams, which are limited.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import msgspec

from proconsul.domain.base import decode
from proconsul.domain.decode_steps import (
    AT_ONCE_BYTES_MAX,
    PIECE_BYTES,
    decode_answer,
    decode_steps,
    is_plain,
)
from proconsul.domain.loose_fields import check_loose_fields
from proconsul.drivers.quota import Account, Quota, charge
from proconsul.drivers.turns import Turns, client
from proconsul.rpc.methods import METHODS
from proconsul.rpc.table import REQUEST_BYTES_MAX, Method
from proconsul.util.steps import Steps, Tally, finished

ANSWER_EXPANSION = 3
"""About how many bytes of objects one byte of an answer becomes."""
WAITING_BYTES_MAX = 128 << 20
"""The limit for large blocking queries that wait for as long as they have asked. Each counts twice its size,
and one client may have half, so that they never reach the size at which a connection is no longer read."""
SHORT_WAIT_NS = 1_000_000_000
"""How long further ones wait. A blocking query may always return early."""
SHORT_WAIT_BYTES = 64 * 1024
"""Above this size, the short wait shrinks in proportion."""


async def decoded_request(turns: Turns, method: Method, body: bytes, account: Account) -> Any:
    """Decodes a request of the current client.

    Raises `BusyError`, and `WireError` if it is malformed or would be unreadable in the log.
    """
    if is_plain(body):  # the tasks of streams are paced already
        return finished(_checked(body, method, None))
    if len(body) <= PIECE_BYTES:
        return await turns.run(_checked(body, method, None))
    account.add(2 * len(body), client.get())  # the body, and its texts once more
    tally = Tally()
    request = await turns.run(account.charged(_checked(body, method, tally), tally, client.get()))
    if len(body) > REQUEST_BYTES_MAX:  # only such requests can have long lists of IDs
        turns.freeing.add_among(msgspec.structs.astuple(request))
    return request


def _checked(body: bytes, method: Method, tally: Tally | None) -> Steps[Any]:
    request = yield from decode_steps(body, method.request, tally)
    if not method.is_read:
        yield from check_loose_fields(request)
    return request


@contextmanager
def limited_wait(waiting: Quota, request: Any, size: int) -> Iterator[Any]:
    """Yields a blocking query that holds `size` bytes, with a short wait if `waiting` has no room for it."""
    owner, short_ns = client.get(), SHORT_WAIT_NS * min(size, SHORT_WAIT_BYTES) // size
    if 0 < request.max_query_time_ns <= short_ns:
        yield request
    elif not waiting.take(owner, size):
        yield msgspec.structs.replace(request, max_query_time_ns=short_ns)
    else:
        try:
            yield request
        finally:
            waiting.give_back(owner, size)


def charge_answer(method: str, size: int) -> None:
    """Counts bytes of a long answer for the current request. Raises `BusyError`.

    The answer to a write is never refused, because the write has happened.
    """
    if method in METHODS and METHODS[method].is_read:
        charge(size)


async def decoded_answer(turns: Turns, method: Method, answer: bytes) -> Any:
    """Decodes the answer of another server. Raises `BusyError` and `WireError`."""
    if len(answer) <= PIECE_BYTES:
        return decode(answer, method.response)
    decoded = await turns.run(decode_answer(answer, method.response))
    if len(answer) > AT_ONCE_BYTES_MAX:
        charge_answer(method.name, ANSWER_EXPANSION * len(answer))
    return decoded
