"""Applies `rpc.policy` on a running server. It collects the facts and waits, but has no rules itself."""

import asyncio
import logging
import math
from collections.abc import Awaitable
from typing import Protocol

from msgspec.structs import replace

from proconsul.domain.errors import NoLeaderError
from proconsul.net.stream import PeerInfo
from proconsul.rpc.dialer import Destination
from proconsul.rpc.methods import METHODS
from proconsul.rpc.methods.streams import STREAM
from proconsul.rpc.policy import CallSender, CallStage, ServerCondition, Wait, decide
from proconsul.rpc.table import BRANCH_SEPARATOR, Method, UrgencyFacts

log = logging.getLogger("proconsul.rpc")

POLL_S = 0.02
DEPOSED_S = 3.0
"""For this long after it has learnt of its successor, a former leader returns writes to their senders."""
_THIS_PROCESS = CallSender(is_this_process=True)
_RECEIVED = CallSender()
"""Stands for any sender from the network that has passed `CallGate.receive`."""


class GateFacts(UrgencyFacts, Protocol):
    """Observes the server and the senders of calls. No method blocks."""

    def condition(self) -> ServerCondition: ...

    def sender(
        self, method: Method, peer: PeerInfo, branch: str, stage: CallStage
    ) -> CallSender: ...


class LeaderView(Protocol):
    """What a server knows about the leader of its datacenter."""

    @property
    def is_leader(self) -> bool: ...

    def leader(self) -> Destination | None: ...


class CallGate:
    """Admits the calls of one server. Each method raises the `DomainError` of a refusal."""

    def __init__(self, facts: GateFacts, server: LeaderView, hold_s: float) -> None:
        """`hold_s` is `performance.rpc_hold_timeout`."""
        self._facts = facts
        self._server = server
        self._hold_s = hold_s
        self.is_starting = True
        """True while calls need `identify`. Afterwards, the listener checks whole connections."""
        self._waiting_writes = asyncio.Lock()
        """Keeps them in order, and lets only the first one poll."""
        self._deposed_until = 0.0
        """Infinite from the time when this server leads until it knows a successor."""

    async def identify(self, name: str, peer: PeerInfo) -> None:
        """Returns once the record can tell who has sent a call. `name` is the method on the wire."""
        method = STREAM if name == STREAM.name else METHODS.get(name.partition(BRANCH_SEPARATOR)[0])
        if method is None:
            return
        clock = asyncio.get_running_loop().time
        deadline = clock() + self._hold_s
        while True:
            state = self._facts.condition()
            sender = self._facts.sender(method, peer, "", CallStage.IDENTIFY)
            if (wait := enforce(method, sender, state, CallStage.IDENTIFY)) is None:
                self.is_starting = state.has_old_record
                return
            if wait.timeout_error and clock() >= deadline:
                raise wait.timeout_error
            await asyncio.sleep(POLL_S)

    def receive(self, method: Method, peer: PeerInfo, branch: str = "") -> None:
        """Admits a call from the network, before it is decoded. `branch` is the sender's."""
        state = self._facts.condition()
        sender = self._facts.sender(method, peer, branch, CallStage.RECEIVE)
        enforce(method, sender, state, CallStage.RECEIVE)

    def forward(self, method: Method, *, is_local: bool) -> None:
        """Admits a call that is about to go to the leader. `is_local` is True for this process."""
        self.note_leadership()
        state = self._facts.condition()
        if asyncio.get_running_loop().time() < self._deposed_until < math.inf:
            state = replace(state, is_deposed=True)
        enforce(method, _THIS_PROCESS if is_local else _RECEIVED, state, CallStage.FORWARD)

    def hold(self, method: Method, request: object, *, is_local: bool) -> Awaitable[None] | None:
        """Returns None if this server may handle the call now, and otherwise what it has to await."""
        sender = _THIS_PROCESS if is_local else _RECEIVED
        state = self._facts.condition()
        if state.may_be_replaced and method.is_urgent(request, self._facts):
            sender = replace(sender, is_urgent=True)
        if enforce(method, sender, state, CallStage.HANDLE) is None:
            return None
        return self._wait(method, sender)

    def holds_writes(self) -> bool:
        """Returns True while writes have to wait, and until all that have waited are released."""
        return self._waiting_writes.locked() or self._facts.condition().may_be_replaced

    async def handle(self, method: Method) -> None:
        """Returns once this process may carry out a write that is not an RPC."""
        if (held := self.hold(method, None, is_local=True)) is not None:
            await held

    def handle_now(self, method: Method) -> None:
        """Admits a call of this process that cannot wait. It raises `NoLeaderError` instead."""
        if enforce(method, _THIS_PROCESS, self._facts.condition(), CallStage.HANDLE):
            raise NoLeaderError

    def note_leadership(self) -> None:
        """Call this whenever the leader may have changed."""
        if self._server.is_leader:
            self._deposed_until = math.inf
        elif self._deposed_until == math.inf and self._server.leader() is not None:
            self._deposed_until = asyncio.get_running_loop().time() + DEPOSED_S

    async def _wait(self, method: Method, sender: CallSender) -> None:
        if not self._waiting_writes.locked():
            log.info(
                "writes wait for another datacenter to confirm that this server was not replaced"
            )
        async with self._waiting_writes:
            while True:
                if not enforce(method, sender, self._facts.condition(), CallStage.HANDLE):
                    return
                await asyncio.sleep(POLL_S)


def enforce(
    method: Method, sender: CallSender, state: ServerCondition, stage: CallStage
) -> Wait | None:
    """Returns the policy's decision, but raises the `DomainError` of a refusal."""
    decision = decide(method, sender, state, stage)
    if decision is None or isinstance(decision, Wait):
        return decision
    try:
        raise decision
    finally:
        del decision  # The cycle with this frame would keep the callers' requests.
