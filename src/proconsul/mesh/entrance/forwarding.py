"""One connection that a person asks for: it is recorded, checked, dialled and relayed, in this order.

Our own check only gives her a reason. The called proxy enforces the intentions.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial

import asyncssh

from proconsul.domain.diagnosis.connections import ConnectionOutcome
from proconsul.mesh.builtin_proxy.open_calls import CallCutError
from proconsul.mesh.builtin_proxy.routes import CalledService
from proconsul.mesh.entrance import wording
from proconsul.mesh.entrance.browser import BrowserRequest
from proconsul.mesh.entrance.context import EntranceContext
from proconsul.mesh.entrance.recorder import RecordTicket
from proconsul.mesh.entrance.relay import ChannelRelay
from proconsul.mesh.entrance.ssh_library import ForwardChannel
from proconsul.mesh.entrance.visit import DeclinedCall, Obstacle, SshTarget, Visitor
from proconsul.util.command_errors import CommandError
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.entrance")


def record_excess(context: EntranceContext, visitor: Visitor, target: SshTarget) -> None:
    """Records a request beyond a limit. Those that follow before her turn are only counted in its row."""

    async def record() -> None:
        await context.wait_for_turn(visitor.person)
        reason = f"{Obstacle.TOO_MANY.value}, requests: {context.excess.pop(visitor.person)}"
        with suppress(ProconsulError):
            ticket = await context.recorder.start(visitor, target)
            context.recorder.end(
                ticket, ConnectionOutcome.REFUSED, sent=0, received=0, reason=reason
            )

    context.excess[visitor.person] += 1
    if context.excess[visitor.person] == 1:
        _ = context.scope.spawn("excess", record())


class ForwardedConnection:
    """One channel of the type `direct-tcpip` (RFC 4254, section 7.2)."""

    def __init__(
        self,
        context: EntranceContext,
        visitor: Visitor,
        target: SshTarget,
        channel: ForwardChannel,
        notify: Callable[[str], None],
    ) -> None:
        """`notify` shows a line in her terminals, because some clients hide the reason of a refusal."""
        self._context = context
        self._visitor = visitor
        self._target = target
        self._channel = channel
        self._notify = notify
        self.decision = asyncio.Future[asyncssh.SSHTCPSession[bytes]]()
        """AsyncSSH waits for it, and then confirms or refuses the channel."""
        self.reason = ""
        """Why the entrance has refused or ended the connection, for the record."""
        self._outcome = ConnectionOutcome.FAILED
        self._relay: ChannelRelay | None = None

    @property
    def needs_client(self) -> bool:
        """False if it only delivers the rest of what the client has sent before closing the channel."""
        return not (self._relay and self._relay.is_closed_by_client)

    async def run(self, *, is_signed_in: bool) -> None:
        """Returns once the client has closed the channel, too. Until then, the channel holds memory."""
        try:
            await self._context.wait_for_turn(self._visitor.person)
            if self._context.greeter.is_for_browser(self._visitor, self._target):
                await self._answer_browser()
            else:
                await self._record_and_call(is_signed_in=is_signed_in)
        finally:
            self.abandon()
            self._channel.close()
        await self._channel.wait_closed()

    def abandon(self) -> None:
        """Refuses the channel without a reason, unless it is decided."""
        if not self.decision.done():
            error = asyncssh.ChannelOpenError(asyncssh.OPEN_CONNECT_FAILED, "It was closed.")
            self.decision.set_exception(error)

    async def _answer_browser(self) -> None:
        self.decision.set_result(request := BrowserRequest())
        if line := await request.request_line():
            response = await self._context.greeter.answer_browser(self._visitor, line)
            with suppress(BrokenPipeError):
                self._channel.write(response)

    async def _record_and_call(self, *, is_signed_in: bool) -> None:
        recorder = self._context.recorder
        try:
            ticket = await recorder.start(self._visitor, self._target)
        except ProconsulError:
            self._refuse(Obstacle.NOT_RECORDED)
            return
        try:
            if (callee := self._target.callee) is None:
                self._refuse(self._target.misnaming)
            elif not is_signed_in:
                self._refuse(Obstacle.SIGN_IN_NEEDED)
            elif obstacle := await self._context.greeter.foresee(self._visitor, self._target):
                self._refuse(obstacle)
            else:
                await self._call(callee, ticket)
        finally:
            sent, received = (self._relay.sent, self._relay.received) if self._relay else (0, 0)
            outcome = ConnectionOutcome.ANSWERED if received else self._outcome
            recorder.end(ticket, outcome, sent=sent, received=received, reason=self.reason)

    async def _call(self, callee: CalledService, ticket: RecordTicket) -> None:
        context = self._context
        open_calls = context.mesh.open_calls
        cutoffs = open_calls.cutoffs
        # SSH always names a port. Only a device that is declared, or has several, takes it as a choice.
        callee = callee._replace(port=self._target.port, is_port_optional=True)
        try:
            stream, route = await context.mesh.connect(self._visitor, callee)
        except CommandError as error:
            # She does not get this error, which would tell her what exists.
            log.info("cannot call %s for %s: %s", self._target.host, self._visitor.person, error)
            self.reason = Obstacle.UNREACHABLE.value  # She may leave before the cause is known.
            self._decline(await context.greeter.explain_failure(self._visitor, self._target))
            return
        self._outcome = ConnectionOutcome.NO_ANSWER
        try:
            named = callee.name, callee.datacenter or context.entrants.datacenter
            if (route.service, route.datacenter) != named:
                context.recorder.note_detour(ticket, f"{route.service}.{route.datacenter}")
            async with asyncio.timeout(None) as eviction:
                stall = partial(self._stall, eviction)
                answered = partial(context.recorder.note_answer, ticket)
                self._relay = ChannelRelay(self._channel, stream, stall, answered)
                await open_calls.guard(self._open(self._relay), route, cutoffs)
        except TimeoutError:
            self.reason = "stalled while the buffers were full"
            self._channel.abort()
        except CallCutError:
            self.reason = "the called machine has lost its access"
            self._channel.abort()
        finally:
            stream.abort()

    async def _open(self, relay: ChannelRelay) -> None:
        self.decision.set_result(relay)
        await relay.run()

    @contextmanager
    def _stall(self, eviction: asyncio.Timeout) -> Iterator[None]:
        """Counts a direction whose buffers are full. If there are too many, it ends one's connection."""
        stalls = self._context.stalls
        stall = eviction, object()
        if (displaced := stalls.add(self._visitor.person, stall)) and not displaced[0].expired():
            displaced[0].reschedule(0.0)
        try:
            yield
        finally:
            stalls.discard(self._visitor.person, stall)

    def _refuse(self, obstacle: Obstacle) -> None:
        self._decline(wording.declined(obstacle, self._target))

    def _decline(self, call: DeclinedCall) -> None:
        """There is one code for all reasons, so that a missing name looks like a denied one."""
        is_outage = call.obstacle.is_outage
        self._outcome = ConnectionOutcome.FAILED if is_outage else ConnectionOutcome.REFUSED
        self.reason = call.obstacle.value
        self._notify(call.message)
        code = asyncssh.OPEN_ADMINISTRATIVELY_PROHIBITED
        self.decision.set_exception(asyncssh.ChannelOpenError(code, call.message))
