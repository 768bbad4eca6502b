"""One connection on which two servers exchange the membership record any number of times."""

import asyncio
from copy import replace
from functools import partial

from proconsul.domain.errors import DomainError
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.unrelated_branches import with_signatures
from proconsul.federation.membership.branch_border import EXCHANGE_BYTES, TRANSFER_BYTES
from proconsul.federation.membership.gate import ExchangeGate
from proconsul.federation.membership.protocol import (
    UPDATE_BYTES_MAX,
    ExchangeSession,
    Hello,
    Update,
)
from proconsul.federation.membership.summary import Summary
from proconsul.net.stream import PushStream

GREETING_S = 5.0
TRANSFER_S = 120.0
DELTA_CHARS_MAX = 64 << 10
"""A larger change might not cross a slow link in `GREETING_S`, and is left to the comparison of trees."""


class ExchangeConnection:
    """One end of the connection. Call `greet` first.

    The methods raise `ProconsulError` or `TimeoutError`, after which the owner must close the stream.
    """

    theirs: Hello
    """The peer's hello, with its later updates."""
    synced: Summary
    """Our side of the last exchange. The peer has been offered all of its rows."""
    _own: Hello
    _viewer: str

    def __init__(self, gate: ExchangeGate, stream: PushStream, *, is_caller: bool) -> None:
        self.stream = stream
        self._gate = gate
        self._is_caller = is_caller
        self._session = ExchangeSession(stream, is_caller=is_caller)

    async def greet(self, *, stays: bool) -> None:
        """Authenticates the peer, and makes the first exchange. `stays` offers further ones."""
        gate = self._gate
        peer = self.stream.peer
        self.synced = gate.summary(gate.viewer(peer))
        self._own = gate.hello(peer, self.synced, stays=stays)
        async with asyncio.timeout(GREETING_S):
            self.theirs = await gate.greet(self._session, self._own, peer)
        self._viewer = gate.viewer(peer)  # The greeting may have brought the mark of a branch.
        self._session.admit = partial(gate.count_bytes, peer)
        gate.note_interest(peer, self.theirs)
        shown = self._own.federation.roles, self.theirs.federation.roles
        if self.theirs.digest != self._own.digest:
            self.synced = self.summary({name for roles in shown for name in roles.branches})
            await self._reconcile()
        # The full member has chosen the roles of its hello before it knew the branch's interest.
        if self._viewer and self._is_caller and self.stays and shown[0] != shown[1]:
            await self.call(with_changes=False)

    @property
    def stays(self) -> bool:
        """True if both sides have offered further exchanges."""
        return self._own.stays and self.theirs.stays

    @property
    def has_other_gossip_key(self) -> bool:
        """True if one side cannot decrypt the gossip of the other."""
        ours = self._own.gossip_keys
        theirs = self.theirs.gossip_keys
        return bool(ours and theirs) and not (ours[0] in theirs and theirs[0] in ours)

    @property
    def has_new_interest(self) -> bool:
        """True if we are a branch whose interest has changed since the last exchange."""
        return self._gate.interests.own() != self._own.interest

    def check(self) -> None:
        """Raises `DomainError` if the peer was revoked or removed, or either side confined, since `greet`."""
        self._gate.authenticate(self.stream.peer, self.theirs)
        if self._gate.viewer(self.stream.peer) != self._viewer:
            raise DomainError("a datacenter was confined since the connection was opened")

    def summary(self, marked: set[str] | None = None) -> Summary:
        """Returns the rows that the peer may have now. All rows that are sent come from here.

        With `marked`, a branch gets the rows of only these other branches.
        """
        self.check()
        return self._gate.summary(self._viewer, marked)

    async def call(self, *, with_changes: bool) -> None:
        """Makes a further exchange as the caller. Without `with_changes`, it first compares the roots."""
        summary = self.summary()
        changes = summary.record.since(self.synced.record) if with_changes else Membership()
        rows = with_signatures(replace(changes, roles=Roles()).encode(), self._gate.record)
        is_small = sum(len(key) + len(value) for key, value in rows.items()) <= DELTA_CHARS_MAX
        async with asyncio.timeout(GREETING_S):
            await self._send_update(summary, rows if is_small else {})
            root = await self._receive_update()
        if root != summary.root:
            await self._reconcile()

    async def respond(self, idle_s: float) -> None:
        """Waits at most `idle_s` for the caller's next exchange, and completes it."""
        async with asyncio.timeout(idle_s):
            root = await self._receive_update()
            await self._send_update(self.summary(), {})
        if root != self.synced.root:
            await self._reconcile()

    async def _send_update(self, summary: Summary, rows: dict[str, str]) -> None:
        before = self._own
        own = self._own = self._gate.refreshed(before, self._viewer, summary)
        self.synced = summary
        update = Update(
            root=summary.root,
            rows=rows,
            federation=own.federation if own.federation != before.federation else None,
            gossip_keys=own.gossip_keys if own.gossip_keys != before.gossip_keys else None,
            interest=own.interest if own.interest != before.interest else None,
        )
        await self._session.send(update)

    async def _receive_update(self) -> str:
        """Learns the peer's update, and returns the root of its tree."""
        update = await self._session.receive(Update, UPDATE_BYTES_MAX)
        self._session.admit(TRANSFER_BYTES if update.rows else EXCHANGE_BYTES)
        self.theirs = update.applied_to(self.theirs)
        self.check()
        self._gate.note_interest(self.stream.peer, self.theirs)
        if update.rows:
            self._learn(Membership.decode(update.rows))
        return update.root

    async def _reconcile(self) -> None:
        self._session.admit(0 if self._is_caller else TRANSFER_BYTES)
        async with asyncio.timeout(TRANSFER_S):
            await self._session.reconcile(self.synced, self._learn, self._gate.record)

    def _learn(self, rows: Membership) -> None:
        self._gate.learn(self.stream.peer, self.theirs, rows)
