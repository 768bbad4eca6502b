"""Bugs planted into Raft's core, to show that the simulation finds them.

Each replaces a fragment of one function's source. The fragment must be there exactly once, so that a mutation
cannot silently become none when the core changes.
"""

import inspect
import textwrap
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import pytest

from proconsul.raft.core import follower, log, machine, state
from proconsul.raft.core.leader import Leadership
from proconsul.raft.core.membership import RaftMembership
from proconsul.raft.core.progress import Commitment
from proconsul.raft.core.replication import Replication
from proconsul.server.standing import rules
from tests.support.raftsim.wrong_disks import KINDS


@dataclass(frozen=True)
class Mutation:
    """In `function` of `owner` (a class or a module), `old` becomes `new`."""

    name: str
    owner: Any
    function: str
    old: str
    new: str
    focus: tuple[str, ...] = ()
    """The faults that bring it to light, where any would take more runs than a test has."""
    without_pre_votes: tuple[str, ...] = ()
    """Names of servers. They hold more elections, and so have more logs in conflict."""
    first_seed: int = 1
    """The search begins here, if only a few seeds show the bug."""


_ALL = tuple(f"s{i}" for i in range(1, 8))
_RESTORES = ("restore", "isolate leader", "burst", "crash")

ANY_CONFIGURATION = Mutation(
    "witnesses of only one configuration are a proof",
    rules, "_are_witnesses", "return all(", "return any(", (*KINDS, "usurp"), first_seed=329,
)  # fmt: skip
LOW_TERM = Mutation(
    "a proof has too low a term",
    rules, "prove", "max(row.term", "min(row.term", KINDS,
)  # fmt: skip

MUTATIONS = [
    ANY_CONFIGURATION,
    LOW_TERM,
    Mutation(
        "an old term's entry is committed by count",
        Commitment, "_recalculate", "held >= self.start_index", "held",
        ("mute candidates", "burst", "usurp", "crash"),
    ),
    Mutation(
        "a vote is not persisted",
        state.RaftState, "set_hard", "self.hard = self.out.hard_state = hard",
        "self.hard = hard; self.out.hard_state = HardState(hard.term)",
    ),
    Mutation(
        "the term is not persisted",
        state.RaftState, "set_term", "self.set_hard(", "self.hard = (",
    ),
    Mutation(
        "two votes in one term",
        follower, "_grant", "return is_recent and hard.candidate == request.candidate", "pass",
    ),
    Mutation(
        "a vote for a shorter log",
        follower, "_grant",
        "state.vote_position > (request.last_log_term, request.last_log_index)",
        "state.log.last_term > request.last_log_term",
    ),
    Mutation(
        "a vote for a longer log of an older term",
        follower, "_grant",
        "state.vote_position > (request.last_log_term, request.last_log_index)",
        "state.log.last_index > request.last_log_index",
        ("mute candidates", "burst", "isolate leader"),
    ),
    Mutation(
        "consistent reads are not confirmed (the leader trusts itself)",
        Leadership, "_check_verified", "number <= confirmed", "True", ("usurp", "isolate leader"),
    ),
    Mutation(
        "a verification is confirmed by a response to an older heartbeat",
        Replication, "response", "max(progress.verified, call.verification)", "self.verification",
        ("slow leader",),
    ),
    Mutation(
        "the previous entry's term is not checked",
        follower, "_agrees", "state.log.term(index) == term", "True",
        ("mute candidates", "burst", "isolate leader"),
    ),
    Mutation(
        "a late append cuts off what came after it",
        follower, "_append", "and log.term(entry.index) == entry.term", "and False",
    ),
    Mutation(
        "a conflict is not cut off",
        follower, "_append", "log.term(entry.index) == entry.term", "True",
    ),
    Mutation(
        "entries are confirmed before they are durable",
        state.RaftState, "reply", "wait = durable and", "wait = False and",
    ),
    Mutation(
        "the leader counts itself before its disk has it",
        Leadership, "synced", "self._state.local_id, index", "self._state.local_id, 1 << 60",
    ),
    Mutation(
        "a candidate asks for votes before its own is durable",
        machine.Raft, "_campaign", "durable=True", "durable=False",
    ),
    Mutation(
        "members are changed while a change is pending",
        Leadership, "change", "members.latest_index != members.committed_index", "False",
    ),
    Mutation(
        "members are changed before an entry of the term is committed",
        Leadership, "change", "state.commit_index < self._replication.commitment.start_index", "False",
    ),
    Mutation(
        "a change of members that was taken back stays",
        RaftMembership, "truncated", "first > self.latest_index", "True",
    ),
    Mutation(
        "a received snapshot leaves a log that does not fit",
        state.RaftState, "restore", "self.log.contains(meta.index, meta.term)", "True",
    ),
    Mutation(
        "entries of an earlier term's leader are taken",
        machine.Raft, "_on_append", "request.term < state.term", "False",
        ("usurp", "slow link", "weather", "burst"),
    ),
    Mutation(
        "nonvoters count for the quorum",
        Commitment, "configure", "voters(configuration)", "configuration.servers",
    ),
    Mutation(
        "a log in conflict with a snapshot is kept at boot",
        log.Log, "discard_needed", "self.last_index < self.snapshot_index", "False",
        ("crash", "isolate leader"), _ALL, first_seed=81,
    ),
    Mutation(
        "entries of another history than a snapshot from outside are acknowledged",
        follower, "_diverges", "entry.term > log.snapshot_term", "False", _RESTORES,
    ),
    Mutation(
        "a snapshot from outside that no quorum got stays for ever",
        follower, "_append", "state.abandon_snapshot(request.leader_commit)", "return False, False",
        _RESTORES,
    ),
    Mutation(
        "a snapshot from outside before an entry of the term is committed",
        Leadership, "begin_restore",
        "state.commit_index < (start := self._replication.commitment.start_index)", "False",
        ("restore", "usurp", "isolate leader", "crash"), first_seed=107,
    ),
]  # fmt: skip


def plant(mutation: Mutation, patch: pytest.MonkeyPatch) -> None:
    """Put the bug in until `patch` is undone."""
    original: Callable[..., Any] = getattr(mutation.owner, mutation.function)
    source = textwrap.dedent(inspect.getsource(original))
    assert source.count(mutation.old) == 1, f"{mutation.name}: {mutation.old!r} is not there once"
    code = compile(source.replace(mutation.old, mutation.new), f"<{mutation.name}>", "exec")
    names: dict[str, Any] = {}
    exec(code, original.__globals__, names)
    patch.setattr(mutation.owner, mutation.function, names[mutation.function])
