"""Interrupts blocking queries when the permissions of their token change.

Their results change with the permissions, but their watches only cover the rows. After a change of the ACLs,
each token is resolved once, however many queries use it. Consul has no counterpart.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress

from proconsul.domain.acl.authorizer import Authorizer
from proconsul.runtime.time_limit import TimeLimit
from proconsul.util.errors import ProconsulError

PAUSE_S = 0.5
"""Changes of the ACLs within this time are handled together."""


class TokenWatches:
    """Holds the blocking queries of one server, by token."""

    def __init__(self, resolve: Callable[[str], Awaitable[Authorizer]]) -> None:
        """`resolve(token)` must return the same object for as long as the permissions are the same."""
        self._resolve = resolve
        self._queries: dict[str, dict[TimeLimit, Authorizer]] = {}
        self.acls_changed = asyncio.Event()

    @contextmanager
    def while_unchanged(self, token: str, authorizer: Authorizer) -> Iterator[None]:
        """Cancels the block, without an error, once `token` no longer resolves to `authorizer`."""
        limit, queries = TimeLimit(), self._queries.setdefault(token, {})
        queries[limit] = authorizer
        try:
            with limit:
                yield
        except TimeoutError:
            if not limit.has_expired:
                raise
        finally:
            limit.close()
            del queries[limit]
            if not queries:
                del self._queries[token]

    async def run(self) -> None:
        """Checks the tokens after each change of the ACLs, until it is cancelled."""
        clock = asyncio.get_running_loop().time
        while await self.acls_changed.wait():
            self.acls_changed.clear()
            for token in list(self._queries):
                current = None
                with suppress(ProconsulError):
                    current = await self._resolve(token)
                for limit, authorizer in self._queries.get(token, {}).items():
                    if authorizer is not current:
                        limit.shorten(clock())
            await asyncio.sleep(PAUSE_S)
