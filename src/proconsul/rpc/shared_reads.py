"""Evaluates identical reads once per commit, however many callers ask.

An answer stays true until the next commit. If one write wakes many blocking queries, they cost one
evaluation. All callers get the same objects, so the layers above recognise answers that they have already
encoded. Callers that ask during an evaluation wait for its result. Long answers are encoded in steps, and
only once for all callers who get the same rows.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Generator, Hashable
from functools import cache, partial
from operator import attrgetter
from typing import Any, Generic, TypeVar, cast

import msgspec

from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.answer_steps import PORTION_BYTES, encode_steps, is_short, members
from proconsul.domain.base import SelfMarshalled, encode
from proconsul.domain.options import QueryOptions
from proconsul.runtime.joint import Joint
from proconsul.runtime.long_answers import Encoding, LongAnswers
from proconsul.state.store import Store
from proconsul.state.watch import QueryResult
from proconsul.util.steps import Steps, Tally

T = TypeVar("T")

ENTRIES_MAX = 512
"""How many answers are kept between two commits."""
ROWS_MAX = 250_000
"""The limit for all answers together. Some are built for each question, at half a kilobyte per row."""
QUESTION_BYTES_MAX = 4096
"""Larger questions are not kept, since anybody may ask them. This is their encoded size."""
QUESTION_ITEMS_MAX = 512
"""Questions with more items in their lists and maps are not kept, because hashing them takes too long."""
_NOT_PART_OF_QUESTION = frozenset({"token", "min_query_index", "max_query_time_ns"})


class Reading(Generic[T]):
    """One evaluation of a query, shared by all callers. Awaiting it returns the answer."""

    __slots__ = ("_joint", "_query", "_store", "_version", "rows")

    def __init__(
        self, store: Store, query: Callable[[], QueryResult[T] | Steps[QueryResult[T]]]
    ) -> None:
        self._store, self._query = store, query
        self.rows = 0
        """The number of rows in the answer; 0 until it is there."""
        self._version: int | None = None
        """The version of the state at the beginning of the evaluation."""
        self._joint = Joint(self._evaluated)

    @property
    def is_current(self) -> bool:
        """True if the answer is, or will be, true for the present state."""
        return self._version in {None, self._store.version}

    def __await__(self) -> Generator[Any, None, QueryResult[T]]:
        return self._joint.__await__()

    def _evaluated(self) -> Steps[QueryResult[T]]:
        self._version = self._store.version
        answer = self._query()
        if isinstance(answer, Generator):
            answer = yield from answer
        self.rows = _rows_of(answer.value)
        return answer


class SharedReads:
    """The reads that a server has evaluated since the last commit."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._version = -1
        self._readings: dict[Hashable, Reading[Any]] = {}

    def __len__(self) -> int:
        return len(self._readings)

    def reading(
        self,
        method: str,
        request: QueryOptions,
        authorizer: Authorizer,
        evaluate: Callable[[], QueryResult[T] | Steps[QueryResult[T]]],
    ) -> Reading[T]:
        """Returns the evaluation for this method, request and authorizer, and begins it if necessary."""
        version = self._store.version
        if self._version != version or len(self._readings) >= ENTRIES_MAX:
            self._version = version
            self._readings.clear()
        identity = cast("Hashable", authorizer)  # another authorizer may allow to read other rows
        question = _question_of(type(request))(request)
        key = (method, identity, question)
        try:
            reading = self._readings.get(key)
        except TypeError:  # few questions have lists or maps, and converting them is slow
            if sum(map(_rows_in, question)) > QUESTION_ITEMS_MAX:
                return Reading(self._store, evaluate)
            key = (method, identity, tuple(map(_hashable, question)))
            reading = self._readings.get(key)
        if reading is None or not reading.is_current:
            if len(encode(request)) > QUESTION_BYTES_MAX:
                return Reading(self._store, evaluate)
            if sum(kept.rows for kept in self._readings.values()) > ROWS_MAX:
                self._readings.clear()
            reading = self._readings[key] = Reading(self._store, evaluate)
        return reading


@cache
def _question_of(request: type[QueryOptions]) -> Callable[[QueryOptions], tuple[Any, ...]]:
    """Returns a getter of the fields that decide the answer, without the token and the waiting time."""
    names = request.__struct_fields__
    return attrgetter(*(name for name in names if name not in _NOT_PART_OF_QUESTION))


def _rows_of(value: Any) -> int:
    """Returns the number of rows in the fields of an answer."""
    return sum(map(_rows_in, value.values())) if isinstance(value, dict) else _rows_in(value)


def _rows_in(field: object) -> int:
    """Returns the number of rows in a list, a map, or a struct such as `NodeServices`."""
    parts = msgspec.structs.astuple(field) if isinstance(field, msgspec.Struct) else (field,)
    return sum(len(part) for part in parts if isinstance(part, (list, dict, tuple)))


def _hashable(value: Any) -> Hashable:
    if isinstance(value, dict):
        return frozenset(value.items())
    if isinstance(value, list):
        return tuple(value)
    if isinstance(value, msgspec.Struct):  # its fields may be lists
        return tuple(map(_hashable, msgspec.structs.astuple(value)))
    return value  # type: ignore[no-any-return]


KEPT_S = 1.0
"""Callers that one change wakes together are all answered within this time."""


class Encodings:
    """The encoded forms of recent long answers."""

    def __init__(self) -> None:
        self._long = LongAnswers()
        self._rows: dict[int, tuple[object, Encoding[list[bytes]]]] = {}
        """The encodings by the identity of the rows. It is unique because the rows are kept alive."""

    async def encoded(self, answer: object) -> list[bytes]:
        """Returns the encoded answer in parts."""
        if is_short(answer):
            return [encode(answer)]
        if isinstance(answer, SelfMarshalled):
            return await self._encoding(answer.wire_parts, answer).result()
        if not isinstance(answer, msgspec.Struct):
            return await self._encoding(partial(encode_steps, answer), answer).result()
        parts = [b""]
        for before, member in members(answer):
            first, *rest = (
                [encode(member)] if is_short(member) else await self._shared(member).result()
            )
            if len(parts[-1]) >= PORTION_BYTES:
                parts.append(b"")
            parts[-1] += before + first  # each part costs a write
            parts += rest
        return parts

    def _encoding(
        self, steps: Callable[[Tally], Steps[list[bytes]]], value: object
    ) -> Encoding[list[bytes]]:
        return self._long.encoding(steps, _rows_in(value))

    def _shared(self, rows: object) -> Encoding[list[bytes]]:
        key = id(rows)
        kept = self._rows.get(key)
        if kept is None:
            kept = self._rows[key] = (rows, self._encoding(partial(encode_steps, rows), rows))
            asyncio.get_running_loop().call_later(KEPT_S, self._rows.pop, key)
        return kept[1]
