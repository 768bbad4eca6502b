"""Interrupts blocking queries when the permissions of their token change.

Their results change with the permissions, but their watches only cover the rows. After a change of the ACLs,
each affected token is resolved once, however many queries use it. Consul has no counterpart.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress

from proconsul.domain.acl.authorizer import Authorizer
from proconsul.runtime.scheduler import checkpoint
from proconsul.runtime.time_limit import TimeLimit
from proconsul.util.errors import ProconsulError

PAUSE_S = 0.5
"""Changes of the ACLs within this time are handled together."""
SUSPECTS_MAX = 4096
"""If more tokens than this change together, all are checked."""


class TokenWatches:
    """Holds the blocking queries of one server, by token."""

    def __init__(self, resolve: Callable[[str], Awaitable[Authorizer]]) -> None:
        """`resolve(token)` must return the same object for as long as the permissions are the same."""
        self._resolve = resolve
        self._queries: dict[str, dict[TimeLimit, Authorizer]] = {}
        self._changed = asyncio.Event()
        self._suspects: set[str] | None = set()
        """The tokens to check next; None for all."""

    def recheck(self, tokens: set[str] | None = None) -> None:
        """Notes that the permissions of these tokens, or of any token, may have changed."""
        if tokens is None or self._suspects is None or len(self._suspects) > SUSPECTS_MAX:
            self._suspects = None
        else:
            self._suspects |= tokens
        self._changed.set()

    @contextmanager
    def while_unchanged(self, token: str, authorizer: Authorizer) -> Iterator[None]:
        """Cancels the block, without an error, once `token` no longer resolves to `authorizer`."""
        limit = TimeLimit()
        queries = self._queries.setdefault(token, {})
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
        while await self._changed.wait():
            self._changed.clear()
            suspects, self._suspects = self._suspects, set()
            for token in (
                list(self._queries) if suspects is None else sorted(self._queries.keys() & suspects)
            ):
                await checkpoint()
                current = None
                with suppress(ProconsulError):
                    current = await self._resolve(token)
                for limit, authorizer in self._queries.get(token, {}).items():
                    if authorizer is not current:
                        limit.shorten(clock())
            await asyncio.sleep(PAUSE_S)
