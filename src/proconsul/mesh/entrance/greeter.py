"""The entrance's side of the conversation with a person: her list, the reasons of refusals, and her sign-in.

The servers decide everything here. `wording` and `listing` have the text.
"""

import asyncio
import logging
import time
from contextlib import suppress
from http import HTTPStatus

import msgspec

from proconsul.client import ApiCall, ApiError, calls
from proconsul.domain.acl.redirects import CALLBACK_HOST, CALLBACK_PORT, SignInUrl, checked_auth_url
from proconsul.domain.mesh.reach import TARGETS_MAX, ReachList
from proconsul.mesh.builtin_proxy.agent_api import AgentApi
from proconsul.mesh.builtin_proxy.certificates import Certificates
from proconsul.mesh.builtin_proxy.routes import CalledService, RouteLookup
from proconsul.mesh.entrance import wording
from proconsul.mesh.entrance.entrants import Entrants
from proconsul.mesh.entrance.listing import format_list
from proconsul.mesh.entrance.visit import DeclinedCall, Obstacle, SshTarget, Terminal, Visitor
from proconsul.runtime.scheduler import FairSemaphore
from proconsul.runtime.scope import TaskScope
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.lru import store_newest

log = logging.getLogger("proconsul.entrance")

VERDICT_S = 4.0
"""The longest that a connection waits for a verdict, or for the cause of its failure."""
ALLOWED_S = 5.0
"""How long a call that was not denied is not checked again. A denial is never reused."""
ALLOWED_MAX = 4096
SLOW_REQUESTS_MAX = 4
"""Lists and sign-ins wait for other sites. They must leave most of the agent's connections to the dials."""
INPUT_PAUSE_S = 0.5
"""Each line of input may cause requests to all sites, so a pasted file is read slowly."""
ARRIVAL_S = 10.0
"""How long a sign-in waits until it is replicated to this datacenter."""
_LOOPBACK_NAMES = (CALLBACK_HOST, "127.0.0.1", "::1")


class SshGreeter:
    """Serves all people of one entrance. A sign-in has no state here, so any connection of hers ends it."""

    def __init__(self, agent: AgentApi, entrants: Entrants) -> None:
        self._agent = agent
        self._entrants = entrants
        self._routes = RouteLookup(agent, Certificates())
        self._slow_requests = FairSemaphore(SLOW_REQUESTS_MAX, of_client=1)
        self._allowed_until: dict[tuple[str, CalledService], float] = {}

    # -- the session instead of a shell

    async def greet(self, visitor: Visitor, terminal: Terminal) -> None:
        """Shows her list, after a sign-in if she needs one, and responds to her input until that ends."""
        async with TaskScope("greeting") as scope:
            waiting = None
            if self._needs_sign_in(visitor):
                await terminal.write(await self._invitation(visitor))
                waiting = scope.spawn("list", self._show_list(visitor, terminal))
            else:
                await self._show_list(visitor, terminal)
            while (line := await terminal.read_line()) is not None:
                await self._respond(visitor, terminal, line.strip())
                await asyncio.sleep(INPUT_PAUSE_S)
            if waiting:  # Her browser can still bring the code.
                await waiting

    async def _respond(self, visitor: Visitor, terminal: Terminal, line: str) -> None:
        if self._signs_in(visitor) and line == wording.LOGIN:
            await terminal.write(await self._invitation(visitor))
        elif self._signs_in(visitor) and (url := SignInUrl.parse(line)).is_response:
            is_extension = not self._needs_sign_in(visitor)
            _, text = await self._finish_sign_in(visitor, url)
            if is_extension or self._needs_sign_in(visitor):  # Otherwise her list says it.
                await terminal.write(text)
        elif self._needs_sign_in(visitor):
            await terminal.write(wording.NOT_THE_ADDRESS)
        elif line:
            await terminal.write(wording.NOT_A_SHELL)
        else:
            await self._show_list(visitor, terminal)

    async def _show_list(self, visitor: Visitor, terminal: Terminal) -> None:
        """Waits for her sign-in first, because her key alone must not reveal any name."""
        while self._needs_sign_in(visitor):
            await self._entrants.changed()
        if (access := self._entrants.get(visitor.person)) is None:
            return
        await terminal.write(wording.welcome(access))
        try:
            text = format_list(visitor, await self._reach(visitor))
        except CommandError as error:
            log.warning("cannot list what %s may reach: %s", visitor.person, error)
            text = wording.NO_LIST
        await terminal.write(text)

    # -- refusals

    async def foresee(self, visitor: Visitor, target: SshTarget) -> Obstacle | None:
        """Returns `DENIED` if the intentions certainly deny a call. In doubt, the called proxy decides."""
        if target.callee is None:
            return None
        key = visitor.identity, target.callee
        now = asyncio.get_running_loop().time()
        if now < self._allowed_until.get(key, 0.0):
            return None
        with suppress(CommandError, TimeoutError):
            async with asyncio.timeout(VERDICT_S):
                names = await self._tried_by(target.callee)
                check = calls.entrance.check(person=visitor.person, target=names)
                if (await self._agent.execute(check)).denied:
                    return Obstacle.DENIED
        until = asyncio.get_running_loop().time() + ALLOWED_S
        store_newest(self._allowed_until, key, until, ALLOWED_MAX)
        return None

    async def explain_failure(self, visitor: Visitor, target: SshTarget) -> DeclinedCall:
        """Returns the cause of a failed dial. A name that does not exist reads like a denied one."""
        if target.callee is None:
            return wording.declined(target.misnaming, target)
        try:
            async with asyncio.timeout(VERDICT_S):
                found = await self._reach(visitor, await self._tried_by(target.callee))
        except ApiError, TimeoutError:
            return wording.declined(Obstacle.UNREACHABLE, target)
        except CommandError:  # A config entry leads the name to where no call of hers can go.
            return wording.declined(Obstacle.DENIED_OR_MISSING, target)
        if not found.services:
            return wording.declined(Obstacle.DENIED_OR_MISSING, target)
        return wording.failure(found.services[0], target)

    async def _tried_by(self, callee: CalledService) -> list[str]:
        """Returns the services that a dial tries after redirects and failover. Their intentions decide."""
        targets = await self._routes.targets(callee)
        return [f"{target.service}.{target.datacenter}" for target in targets]

    async def _reach(self, visitor: Visitor, names: list[str] | None = None) -> ReachList:
        call = calls.entrance.reach(person=visitor.person, target=(names or [])[:TARGETS_MAX])
        response = await self._execute_slow(visitor, call)
        with error_prefix("the agent's list cannot be read", msgspec.ValidationError):
            return msgspec.convert(response.raw, ReachList)

    # -- signing in

    def is_for_browser(self, visitor: Visitor, target: SshTarget) -> bool:
        """Returns True if she forwards the port to which her provider sends her browser."""
        is_callback = target.host.lower() in _LOOPBACK_NAMES and target.port == CALLBACK_PORT
        return is_callback and self._signs_in(visitor)

    async def answer_browser(self, visitor: Visitor, request_line: bytes) -> bytes:
        """Returns the whole HTTP response. `/` begins a sign-in, so that it needs no session."""
        match request_line.decode(errors="replace").split():
            case ["GET", "/", _]:
                try:
                    location = await self._auth_url(visitor)
                except CommandError as error:
                    return _page(HTTPStatus.BAD_GATEWAY, wording.no_sign_in(error))
                return _page(HTTPStatus.SEE_OTHER, "", f"Location: {location}")
            case ["GET", path, _] if (url := SignInUrl.parse(path)).is_response:
                has_signed_in, text = await self._finish_sign_in(visitor, url)
                return _page(HTTPStatus.OK if has_signed_in else HTTPStatus.FORBIDDEN, text)
            case _:
                return _page(HTTPStatus.NOT_FOUND, wording.NO_SUCH_PAGE)

    async def _invitation(self, visitor: Visitor) -> str:
        try:
            return wording.invitation_to_sign_in(visitor, await self._auth_url(visitor))
        except CommandError as error:
            return wording.no_sign_in(error)

    async def _auth_url(self, visitor: Visitor) -> str:
        call = calls.entrance.begin_sign_in(person=visitor.person)
        return checked_auth_url((await self._execute_slow(visitor, call)).auth_url)

    async def _finish_sign_in(self, visitor: Visitor, url: SignInUrl) -> tuple[bool, str]:
        """Returns whether the primary has accepted the sign-in, and the message for her."""
        before_s = self._signed_in_until_s(visitor)
        try:
            call = calls.entrance.finish_sign_in(
                person=visitor.person, state=url.state, code=url.code()
            )
            await self._execute_slow(visitor, call)
        except CommandError as error:
            return False, wording.no_sign_in(error)
        with suppress(TimeoutError):
            async with asyncio.timeout(ARRIVAL_S):
                while self._signed_in_until_s(visitor) <= before_s:
                    await self._entrants.changed()
        if self._needs_sign_in(visitor):
            return True, wording.SIGN_IN_IN_FLIGHT
        return True, wording.signed_in(visitor, self._signed_in_until_s(visitor))

    def _signs_in(self, visitor: Visitor) -> bool:
        access = self._entrants.get(visitor.person)
        return bool(access and access.auth_method)

    def _needs_sign_in(self, visitor: Visitor) -> bool:
        access = self._entrants.get(visitor.person)
        return bool(access and access.needs_sign_in(time.time()))

    def _signed_in_until_s(self, visitor: Visitor) -> float:
        access = self._entrants.get(visitor.person)
        return access.signed_in_until_s if access else 0

    async def _execute_slow[T](self, visitor: Visitor, call: ApiCall[T]) -> T:
        async with self._slow_requests.slot(visitor.person):
            return await self._agent.execute(call)


def _page(status: HTTPStatus, text: str, *headers: str) -> bytes:
    """The page is plain text, because it may quote the provider."""
    body = text.encode()
    lines = [
        f"HTTP/1.1 {status.value} {status.phrase}",
        "Content-Type: text/plain; charset=utf-8",
        "X-Content-Type-Options: nosniff",
        "Cache-Control: no-store",
        "Connection: close",
        f"Content-Length: {len(body)}",
        *headers,
    ]
    return "\r\n".join([*lines, "", ""]).encode() + body
