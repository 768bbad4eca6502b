"""Ends `connect dial` and `connect proxy` once the person who runs them has no valid token.

A sign-in replaces her saved token and deletes the former one, so the command reads its token again, and goes
on with a new one of the same person. Security does not depend on this, because the called proxies close
the connections of a removed person in any case.

See docs/design/certificates.md.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import Any

from proconsul.client import ApiCall, calls
from proconsul.client.models import ACLToken
from proconsul.domain.acl import types
from proconsul.domain.acl.people import person_of
from proconsul.domain.errors import AclNotFoundError
from proconsul.runtime.scope import TaskScope
from proconsul.util.command_errors import CommandError

CHECK_S = 10.0
REFUSALS_MAX = 2
"""One refusal is not enough, because the token of a new sign-in may not have been replicated yet."""
REPLICATION_S = 3.0
"""How long a proxy with a refused token keeps its callers while the servers do not know her new one."""
RETRY_S = 0.25


class PersonSession:
    """The tokens of one command. `execute` sends a request with a given secret to the agent."""

    def __init__(
        self,
        secret: str,
        read_secret: Callable[[], str],
        execute: Callable[[str, ApiCall[ACLToken]], Awaitable[ACLToken]],
    ) -> None:
        """`read_secret` returns the token that the command would use if it were started now."""
        self._secret = secret
        self._read_secret = read_secret
        self._execute = execute
        self._person = ""

    async def guard(
        self, work: Coroutine[Any, Any, None], renewed: Callable[[str], None] = lambda _: None
    ) -> None:
        """Runs `work`. Cancels it, and raises `CommandError`, once the person has no valid token.

        `renewed` gets the secret of each later sign-in. `work` continues if the token is not a person's,
        and during an outage of the agent or its servers.
        """
        limit = asyncio.timeout(None)
        person = ""

        async def watch() -> None:
            nonlocal person
            if person := await self._until_refused(renewed):
                limit.reschedule(0.0)

        try:
            async with limit, TaskScope("session") as scope:
                _ = scope.spawn("token", watch())
                await work
        except TimeoutError:
            if not limit.expired():
                raise
            raise CommandError(
                f"The token of {person} has expired or was deleted, so this command ends."
                " Sign in again, or ask for a new token."
            ) from None

    async def renew(self, renewed: Callable[[str], None]) -> None:
        """Passes the secret of her later sign-in to `renewed`, without waiting for the next check.

        It returns immediately if no other token is saved, and otherwise within `REPLICATION_S`.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(REPLICATION_S):
                while not await self._adopt_new_token(renewed):  # noqa: ASYNC110 - it polls the servers
                    await asyncio.sleep(RETRY_S)

    async def _until_refused(self, renewed: Callable[[str], None]) -> str:
        """Returns the person whose tokens have ended, or "" if the token does not belong to a person."""
        refusals = 0
        while refusals < REFUSALS_MAX:
            await self._adopt_new_token(renewed)
            try:
                self._person = await self._owner(self._secret)
                if not self._person:
                    break
                refusals = 0
            except AclNotFoundError:
                refusals += 1
            except CommandError:
                pass
            await asyncio.sleep(CHECK_S if refusals < REFUSALS_MAX else 0)
        return self._person

    async def _adopt_new_token(self, renewed: Callable[[str], None]) -> bool:
        """Returns False if another token is saved that the servers do not know, or not yet."""
        if not self._person:
            return True
        try:
            secret = self._read_secret()
            if secret not in ("", self._secret) and await self._owner(secret) == self._person:
                self._secret = secret
                renewed(secret)
        except AclNotFoundError:
            return False
        except CommandError:
            pass
        return True

    async def _owner(self, secret: str) -> str:
        """Returns the person who has this token, or "". Raises `ApiError`."""
        if not secret:
            return ""
        token = await self._execute(secret, calls.acl.own_token(stale=True))
        return person_of(types.ACLToken(description=token.description, local=token.local))
