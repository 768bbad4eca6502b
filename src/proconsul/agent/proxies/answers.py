"""The answers from which the configuration of one proxy is computed."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeVar, TypeVarTuple

from proconsul.agent.proxies.queries import Key, Queries, Query
from proconsul.util.steps import Steps

T = TypeVar("T")
Arguments = TypeVarTuple("Arguments")


class Answers:
    """The queries that one computation needs.

    The computation asks for an answer by `get`, which starts the query. It is run again whenever `changed`
    is set. Queries that it does not ask for any more are ended.
    """

    def __init__(self, queries: Queries) -> None:
        self._queries, self._token = queries, ""
        self._listening: dict[Key, Query] = {}
        self._asked: set[Key] = set()
        """The part of `_listening` that the present run has asked for."""
        self._is_complete = False
        self._served_token: str | None = None
        """The token of the last run that had a result."""
        self.is_token_unknown = False
        """True if a query of the last run failed because its token does not exist."""
        self.changed = asyncio.Event()

    def compute(self, token: str, computation: Steps[T]) -> Steps[T | None]:
        """Runs a computation that uses `get`. Returns None if it missed an answer that is still to come."""
        self._token, self._asked, self._is_complete = token, set(), True
        self.is_token_unknown = False
        result = yield from computation
        if not self._is_complete:
            return None
        self._served_token = None if result is None else token
        for key in self._listening.keys() - self._asked:
            self._queries.leave(key, self.changed)
            del self._listening[key]
            yield
        return result

    def get(
        self, question: Callable[[Query, *Arguments], Awaitable[T]], *arguments: *Arguments
    ) -> T | None:
        """Returns the newest answer, or None if there is none. The arguments must be hashable."""
        key = Key(question, arguments, self._token)
        self._asked.add(key)
        if (query := self._listening.get(key)) is None:
            query = self._listening[key] = self._queries.listen(key, self.changed)
        self._is_complete &= query.is_settled
        self.is_token_unknown |= query.is_token_unknown
        value: T | None = query.value
        return value

    def get_addition(
        self, question: Callable[[Query, *Arguments], Awaitable[T]], *arguments: *Arguments
    ) -> T | None:
        """Does the same as `get`, but a proxy that is already served does not wait for a first answer.

        Its first configuration does wait, because Envoy may have the answer from before a restart.
        """
        was_complete, value = self._is_complete, self.get(question, *arguments)
        if self._served_token == self._token:
            self._is_complete = was_complete
        return value

    def close(self) -> None:
        """Ends all queries that no other proxy needs."""
        while self._listening:
            self._queries.leave(self._listening.popitem()[0], self.changed)
