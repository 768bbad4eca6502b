"""The members and their status. Every change of a member's status happens in this file.

Follows serf 0.9.4 `serf.go`, handleNode{Join,Leave,Update}, handleNode{Join,Leave}Intent, reap.

                 notify_join            leave intent           notify_leave
    (unknown) ---------------> ALIVE ----------------> LEAVING -------------> LEFT
                                 |  <---------------- (newer join intent)       |
                    notify_leave |                                              | tombstone timeout
                                 v    leave intent (force-leave)                v
                               FAILED ------------------------> LEFT       (forgotten)
                                 | reconnect timeout -> (forgotten)

notify_join changes every state to ALIVE. Memberlist knows who is reachable. Intents, ordered by Lamport
time, say who meant to leave.
"""

import logging
from collections.abc import Callable
from enum import Enum, auto
from itertools import islice
from typing import Protocol

import msgspec
from msgspec import Struct

from proconsul.gossip.core.serf.config import SerfConfig
from proconsul.gossip.core.serf.events import MemberEvent, MemberEventKind
from proconsul.gossip.core.serf.member import Member, MemberStatus
from proconsul.util.address import host_port
from proconsul.util.goduration import parse_duration

INTENTS_MAX = 4096
"""Intents that are kept for unknown names. Invented names must not fill the memory."""
RECONNECT_TAG = "rc_tm"
"""A member's own timeout for being forgotten (`advertise_reconnect_timeout`)."""
ERASED_PER_STEP = 16
"""How many members are forgotten in one step. Each causes a line in the log and an event."""


class IntentKind(Enum):
    """What an intent says about a node."""

    JOIN = auto()
    LEAVE = auto()


class IntentVerdict(Enum):
    """What to do with an intent after it was applied."""

    OLD = auto()
    NEWS = auto()
    """The intent must be passed on."""
    REFUTE = auto()
    """The intent says that this node left, which is wrong."""


class Seen(Protocol):
    """Creates a `Member` with the given status from memberlist's data."""

    def __call__(self, status: MemberStatus) -> Member: ...


class _State(Struct):
    member: Member
    status_ltime: int = 0
    gone_at: float = 0.0
    """When the member failed or left, on the machine's clock."""


class _Intent(Struct, frozen=True):
    kind: IntentKind
    ltime: int
    received_at: float


class SerfRoster:
    """The members, and intents for names that are not members yet."""

    def __init__(
        self, config: SerfConfig, emit: Callable[[MemberEvent], None], log: logging.Logger
    ) -> None:
        self._config = config
        self._emit_event = emit
        self._log = log
        self._states: dict[str, _State] = {}
        self._failed: dict[str, _State] = {}
        self._left: dict[str, _State] = {}
        self._intents: dict[str, _Intent] = {}
        self._prunes: dict[str, float] = {}

    def __len__(self) -> int:
        return len(self._states)

    # --- reading ---------------------------------------------------------------------------

    def members(self) -> list[Member]:
        """Returns all members, with any status. Thread-safe, because the list is copied in one step."""
        return [state.member for state in list(self._states.values())]

    def get(self, name: str) -> Member | None:
        """Returns the member with that name, or None."""
        state = self._states.get(name)
        return state.member if state else None

    def failed(self) -> list[Member]:
        """Returns the members that reconnect attempts are for."""
        return [state.member for state in self._failed.values()]

    def absences_s(self, now: float) -> dict[str, float]:
        """Returns the seconds since each absent member failed or left. Thread-safe, like `members`."""
        gone = self._failed | self._left
        return {name: now - gone_at for name, state in gone.items() if (gone_at := state.gone_at)}

    def left_names(self) -> list[str]:
        """Returns the names of members that left, which a push/pull passes on."""
        return list(self._left)

    @property
    def failed_count(self) -> int:
        return len(self._failed)

    @property
    def left_count(self) -> int:
        return len(self._left)

    def status_ltimes(self) -> dict[str, int]:
        """Returns the Lamport time of each member's last status change, for a push/pull.

        The peer reads these times as join intents. A leaving member is reported with the time before its
        leave intent. Otherwise, the peer would ignore that intent as old and see the member fail.
        """
        leaving = MemberStatus.LEAVING
        return {
            name: max(0, state.status_ltime - 1)
            if state.member.status is leaving
            else state.status_ltime
            for name, state in self._states.items()
        }

    def others_alive(self) -> bool:
        """Returns True if any node except this one is alive."""
        own = self._config.node_name
        return any(
            name != own and state.member.status is MemberStatus.ALIVE
            for name, state in self._states.items()
        )

    # --- reports from memberlist --------------------------------------------------------------

    def joined(self, name: str, seen: Seen, now: float) -> None:
        """Handles a node that is reachable, or reachable again."""
        state = self._states.get(name)
        if state is None:
            status = MemberStatus.ALIVE
            ltime = 0
            if (intent := self._intents.pop(name, None)) is not None:
                ltime = intent.ltime
                if intent.kind is IntentKind.LEAVE:
                    status = MemberStatus.LEAVING
            state = self._states[name] = _State(seen(status), ltime)
        else:
            state.member = seen(MemberStatus.ALIVE)
            state.gone_at = 0.0
        self._failed.pop(name, None)
        self._left.pop(name, None)
        self._prunes.pop(name, None)
        self._emit(MemberEventKind.JOIN, state.member)

    def left(self, name: str, now: float) -> None:
        """Handles a node that is unreachable. It left if it said so before; otherwise it failed."""
        state = self._states.get(name)
        if state is None:
            return
        match state.member.status:
            case MemberStatus.LEAVING:
                self._set_status(state, MemberStatus.LEFT)
                self._left[name] = state
                kind = MemberEventKind.LEAVE
            case MemberStatus.ALIVE:
                self._set_status(state, MemberStatus.FAILED)
                self._failed[name] = state
                kind = MemberEventKind.FAILED
            case status:
                self._log.warning("member %s went away in status %s", name, status)
                return
        state.gone_at = now
        self._emit(kind, state.member)
        if len(self._failed) + len(self._left) > self._config.gone_max:
            # Failed members may return, so those that left are forgotten first.
            self._erase(*next(iter((self._left or self._failed).items())))

    def updated(self, name: str, seen: Seen) -> None:
        """Handles a new address, new tags or versions."""
        if (state := self._states.get(name)) is not None:
            state.member = seen(state.member.status)
            self._emit(MemberEventKind.UPDATE, state.member)

    # --- intents ------------------------------------------------------------------------------

    def join_intent(self, name: str, ltime: int, now: float) -> IntentVerdict:
        """Handles the intent that `name` joined at `ltime`."""
        state = self._states.get(name)
        if state is None:
            return self._buffer(IntentKind.JOIN, name, ltime, now)
        if ltime <= state.status_ltime:
            return IntentVerdict.OLD
        state.status_ltime = ltime
        if state.member.status is MemberStatus.LEAVING:
            self._set_status(state, MemberStatus.ALIVE)
        return IntentVerdict.NEWS

    def leave_intent(
        self, name: str, ltime: int, now: float, *, prune: bool = False, staying: bool = False
    ) -> IntentVerdict:
        """Handles the intent that `name` leaves at `ltime`. `staying`: this node is not leaving."""
        state = self._states.get(name)
        if state is None:
            return self._buffer(IntentKind.LEAVE, name, ltime, now)
        if ltime <= state.status_ltime:
            return IntentVerdict.OLD
        if name == self._config.node_name and staying:
            return IntentVerdict.REFUTE
        # Set the time even if the status stays. Otherwise, two nodes that know of different leaves of
        # the same node would pass them to each other for ever (hashicorp/consul#8179).
        state.status_ltime = ltime
        match state.member.status:
            case MemberStatus.ALIVE:
                self._set_status(state, MemberStatus.LEAVING)
            case MemberStatus.FAILED:
                self._set_status(state, MemberStatus.LEFT)
                del self._failed[name]
                # Listed as left, so that the next push/pull tells the others.
                self._left[name] = state
                self._emit(MemberEventKind.LEAVE, state.member, "forced")
            case _:
                pass
        if prune:
            self._prune(name, state, now)
        return IntentVerdict.NEWS

    def _buffer(self, kind: IntentKind, name: str, ltime: int, now: float) -> IntentVerdict:
        known = self._intents.get(name)
        if known is not None and ltime <= known.ltime:
            return IntentVerdict.OLD
        if known is None and len(self._intents) >= INTENTS_MAX:
            return IntentVerdict.OLD
        self._intents[name] = _Intent(kind, ltime, now)
        return IntentVerdict.NEWS

    # --- forgetting ---------------------------------------------------------------------------

    def forget(self, matches: Callable[[str], bool]) -> None:
        """Forgets the other members whose names match."""
        for name, state in list(self._states.items()):
            if matches(name) and name != self._config.node_name:
                self._erase(name, state, "excluded")

    def next_prune(self) -> float | None:
        """Returns when `handle_prunes` must be called; None if there is nothing to prune."""
        # They are added in the order of their times.
        return next(iter(self._prunes.values()), None)

    def handle_prunes(self, now: float) -> None:
        """Forgets pruned members after their leave has had time to spread, a few in each call."""
        first = islice(self._prunes.items(), ERASED_PER_STEP)
        for name in [name for name, at in first if at <= now]:
            del self._prunes[name]
            state = self._states.get(name)
            if state and state.member.status in {MemberStatus.LEAVING, MemberStatus.LEFT}:
                self._erase(name, state, "forced")

    def reap(self, now: float) -> bool:
        """Forgets old intents, and a few members that have been gone for too long.

        Returns True if there may be more such members.
        """
        config = self._config
        timeouts = (
            (self._failed, config.reconnect_timeout_s),
            (self._left, config.tombstone_timeout_s),
        )
        expired = (
            (name, state)
            for table, timeout_s in timeouts
            for name, state in table.items()
            if now - state.gone_at > (_advertised_timeout_s(state.member) or timeout_s)
        )
        batch = dict(islice(expired, ERASED_PER_STEP))
        for name, state in batch.items():
            self._erase(name, state)
        horizon = now - config.recent_intent_timeout_s
        for name in [name for name, i in self._intents.items() if i.received_at < horizon]:
            del self._intents[name]
        return len(batch) == ERASED_PER_STEP

    def _prune(self, name: str, state: _State, now: float) -> None:
        if state.member.status is MemberStatus.LEAVING:
            wait_s = self._config.broadcast_timeout_s + self._config.leave_propagate_delay_s
            self._prunes.setdefault(name, now + wait_s)
        else:
            self._erase(name, state, "forced")

    def _erase(self, name: str, state: _State, how: str = "") -> None:
        for table in (self._states, self._failed, self._left):
            table.pop(name, None)
        self._prunes.pop(name, None)
        self._emit(MemberEventKind.REAP, state.member, how)

    def _set_status(self, state: _State, status: MemberStatus) -> None:
        state.member = msgspec.structs.replace(state.member, status=status)

    def _emit(self, kind: MemberEventKind, member: Member, how: str = "") -> None:
        self._log.info(
            "%s%s: %s %s",
            kind.value,
            how and f" ({how})",
            member.name,
            host_port(member.address),
        )
        self._emit_event(MemberEvent(kind, (member,)))


def _advertised_timeout_s(member: Member) -> float:
    """Returns 0 if the member advertises no valid timeout. Long values are not parsed, to bound the work."""
    value = member.tags.get(RECONNECT_TAG)
    try:
        return parse_duration(value) if value and len(value) <= 32 else 0.0
    except ValueError:
        return 0.0
