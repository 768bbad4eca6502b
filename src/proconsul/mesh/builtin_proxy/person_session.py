"""Ends `connect dial` and `connect proxy` once the person who runs them has no valid token (ADR 97).

A sign-in replaces her saved token and deletes the former one, so the command reads its token again, and goes
on with a new one of the same person. Security does not depend on this, because the called proxies close
the connections of a removed person in any case.
"""

from __future__ import annotations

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

    async def _until_refused(self, renewed: Callable[[str], None]) -> str:
        """Returns the person whose tokens have ended, or "" if the token does not belong to a person."""
        person = ""
        refusals = 0
        while refusals < REFUSALS_MAX:
            if person:
                await self._adopt_new_token(person, renewed)
            try:
                if not (person := await self._owner(self._secret)):
                    break
                refusals = 0
            except AclNotFoundError:
                refusals += 1
            except CommandError:
                pass
            await asyncio.sleep(CHECK_S if refusals < REFUSALS_MAX else 0)
        return person

    async def _adopt_new_token(self, person: str, renewed: Callable[[str], None]) -> None:
        with suppress(AclNotFoundError, CommandError):
            secret = self._read_secret()
            if secret not in ("", self._secret) and await self._owner(secret) == person:
                self._secret = secret
                renewed(secret)

    async def _owner(self, secret: str) -> str:
        """Returns the person who has this token, or "". Raises `ApiError`."""
        if not secret:
            return ""
        token = await self._execute(secret, calls.acl.own_token(stale=True))
        return person_of(types.ACLToken(description=token.description, local=token.local))
