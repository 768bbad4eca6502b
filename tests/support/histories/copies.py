"""Tracks which disks of a datacenter have its acknowledged writes, and decides when a loss is excused.

It uses what the steps did to the disks, and reads only who leads and how long each log is. It knows nothing
of the generations and the fencing that it checks.

Two servers have met once they could reach each other for 15 s. After an excused loss, each key may return
once to an earlier value.
"""

from collections.abc import Callable
from enum import StrEnum
from typing import Any

from proconsul.util.errors import ProconsulError
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine

NOTICE_S = 15
"""How long two servers must reach each other until they have compared their pasts."""


class Excuse(StrEnum):
    """All reasons for which an acknowledged write may be missing, apart from a restore."""

    NO_COPY = "an earlier disk leads, and no disk has the later writes"
    UNSEEN_ROLLBACK = "a block-level copy votes, and no server with the later writes is reachable"
    GIVEN_UP = "the operator gave up all servers with the latest writes"
    UNINFORMED = "a superseded server leads before it has met its successor"
    UNSEEN_CLONE = "a clone completes a second quorum before it has met its original"


def raft_of(machine: Machine) -> Any:
    """Returns the Raft node of a running server, or None."""
    try:
        raft = machine.agent.core.server.raft
        _ = raft.durable_index  # It raises unless the node runs.
    except KeyError, AttributeError, ProconsulError:
        return None
    return raft


def voters_of(server: Machine) -> int:
    return server.agent.core.server.raft.stats()["latest_configuration"].count("Suffrage:Voter")


class Copies:
    def __init__(self, federation: Federation, datacenter: str, lose: Callable[[], None]) -> None:
        """`lose` is called when acknowledged writes are lost with an excuse."""
        self._federation = federation
        self._datacenter = datacenter
        self._lose = lose
        self.excuses: set[Excuse] = set()
        self.recoveries = 0
        self.holders: set[Machine] = set()
        """The servers whose disks certainly have all acknowledged writes."""
        self.emptied: set[Machine] = set()
        """Those that have lost their state, until they have caught up."""
        self.superseded: dict[Machine, float] = {}
        """Those that may not know of a recovery, with the last time at which they reached no holder."""
        self.clones: dict[Machine, Machine] = {}
        """The original of each clone."""
        self._unseen: dict[Machine, float] = {}
        """Clones that may be unnoticed, with the last time at which they did not reach the original."""
        self._rolled_back: dict[Machine, bool] = {}
        """True for a block-level copy. An entry ends when the server has caught up."""
        self._unexamined: set[Machine] = set()
        """The earlier disks that have not led yet."""
        self._position: tuple[Machine, int] | None = None
        self._is_split = False
        self._may_set_aside = False
        """True if a majority may rightly set its data aside: after two quorums, or a lost recovery."""

    # -- what the steps report

    def empty(self, server: Machine) -> None:
        if self.recoveries and self.holders == {server}:
            self._may_set_aside = True
        self.holders.discard(server)
        self.emptied.add(server)
        self.superseded.pop(server, None)
        self._rolled_back.pop(server, None)

    def roll_back(self, server: Machine, *, by_block: bool) -> None:
        self.holders.discard(server)
        self.emptied.discard(server)
        self._rolled_back[server] = by_block
        self._unexamined.add(server)

    def add_clone(self, clone: Machine, original: Machine) -> None:
        self.clones[clone] = original
        if clone.is_server:
            self._unseen[clone] = self._federation.now

    def remove_clone(self, clone: Machine) -> None:
        """If the clone has voted in place of its original, the original is now an earlier disk."""
        original = self.clones.pop(clone)
        if clone in self.holders and original not in self.holders | self.emptied:
            self.roll_back(original, by_block=True)
        self.holders.discard(clone)
        self._unseen.pop(clone, None)

    def dissolve(self) -> None:
        """Notes that the datacenter was removed. Its name may return with other machines."""
        self.holders.clear()
        self.superseded.clear()
        self.clones.clear()
        self._unseen.clear()
        self._rolled_back.clear()
        self._position = None

    def supersede(self, server: Machine) -> None:
        self.holders.discard(server)
        self.superseded[server] = self._federation.now

    def recover_on(self, server: Machine) -> None:
        """Notes that the state of this server is now that of the datacenter."""
        for other in {*self._servers()} - self.emptied:
            self.supersede(other)
        self.superseded.pop(server, None)
        self.emptied.discard(server)
        self._rolled_back.clear()
        self.holders = {server}
        self.recoveries += 1
        self._may_set_aside = False

    def give_up_all_but(self, server: Machine) -> None:
        if server not in self.holders:
            self._excuse_loss(Excuse.GIVEN_UP)
        self.recover_on(server)

    # -- what follows from it

    @property
    def file_copies(self) -> set[Machine]:
        """The servers that have an earlier disk and can know that, until they have caught up."""
        return {server for server, by_block in self._rolled_back.items() if not by_block}

    def is_binding(self, machine: Machine) -> bool:
        """Returns False if a response that this agent has just given may be of a doomed history."""
        self.observe()
        if self._is_split:
            return False
        for leader in filter(self._is_uninformed, self._leaders()):
            if raft_of(machine) is None or _follows(machine, leader):
                self.excuses.add(Excuse.UNINFORMED)
                return False
        return True

    def observe(self) -> None:
        """Brings the model up to date. It runs before each step, and with each response to a client."""
        self._note_meetings()
        self._note_earlier_quorums()
        for server in self._servers() if self._may_set_aside else ():
            if (raft := raft_of(server)) and not raft.last_index:
                self.empty(server)
        leaders = [leader for leader in self._leaders() if not self._is_uninformed(leader)]
        if self._unseen and len(leaders) > 1:
            self._is_split = True
            self._may_set_aside = True
        if len(leaders) != 1:
            return
        (leader,) = leaders
        followers = {server for server in self._servers() if _follows(server, leader)}
        if self._is_split:
            self._excuse_loss(Excuse.UNSEEN_CLONE)
            # A survivor of the other quorum may still depose this leader.
            rivals = {*self._servers()} - followers - {*self.superseded}
            has_rival = any(_term_of(server) > _term_of(leader) for server in rivals)
            self._is_split = bool(self._unseen) or has_rival
        elif leader not in self.holders and (excuse := self._excuse_for(leader)):
            self._excuse_loss(excuse)
            # A server that does not follow may have a later history, to which this quorum then yields.
            self._may_set_aside |= bool({*self._servers()} - followers - self.emptied)
            for holder in list(self.holders):
                self.supersede(holder)
        applied = raft_of(leader).applied_index
        if self._position != (leader, applied):
            self._position = leader, applied
            self.holders = set()
        self.holders |= {server for server in followers if raft_of(server).last_index >= applied}
        for holder in self.holders:
            self.emptied.discard(holder)
            self.superseded.pop(holder, None)
            self._rolled_back.pop(holder, None)

    def _excuse_for(self, leader: Machine) -> Excuse | None:
        if leader in self.emptied or self._position is None:
            return None
        if not self.holders:
            return Excuse.NO_COPY
        if any(self._can_talk(leader, holder) for holder in self.holders):
            return None
        if self._unseen:
            return Excuse.UNSEEN_CLONE
        return Excuse.UNSEEN_ROLLBACK if any(self._rolled_back.values()) else None

    def _excuse_loss(self, excuse: Excuse) -> None:
        self.excuses.add(excuse)
        self._lose()

    def _is_uninformed(self, leader: Machine) -> bool:
        if leader in self._unseen and voters_of(leader) == 1:
            return True
        is_last_hope = not self.holders and leader in self._federation.servers(self._datacenter)
        return leader in self.superseded and not is_last_hope

    def _note_earlier_quorums(self) -> None:
        """A disk from before all holders joined cannot ask them, so they have to find it."""
        self._unexamined.intersection_update(self._rolled_back)
        for leader in self._unexamined.intersection(self._leaders()):
            self._unexamined.remove(leader)
            listed = raft_of(leader).stats()["latest_configuration"]
            if self.holders and not any(f"{row.address}:8300" in listed for row in self.holders):
                self.supersede(leader)

    def _note_meetings(self) -> None:
        now = self._federation.now
        for server in list(self.superseded):
            if not self._can_be_informed(server):
                self.superseded[server] = now
            elif now - self.superseded[server] > NOTICE_S:
                del self.superseded[server]
        for clone, since in list(self._unseen.items()):
            if not self._can_talk(clone, self.clones[clone]):
                self._unseen[clone] = now
            elif now - since > NOTICE_S:
                del self._unseen[clone]

    def _can_be_informed(self, server: Machine) -> bool:
        """A replaced or revoked server may not know its successors, and then needs the other datacenters."""
        members = self._federation.machines.values()
        if server not in members and not all(self._can_talk(server, other) for other in members):
            return False
        return any(self._can_talk(server, holder) for holder in self.holders)

    def _can_talk(self, first: Machine, second: Machine) -> bool:
        """Certificates are not valid on both machines if a clock is wrong."""
        is_cut = {(first, second), (second, first)} & self._federation.network.cuts
        return not is_cut and all(
            machine.is_on and not (machine.clock_offset_s or machine.is_disk_full)
            for machine in (first, second)
        )

    def _servers(self) -> list[Machine]:
        members = self._federation.servers(self._datacenter)
        return list(dict.fromkeys((*members, *self.clones, *self.superseded)))

    def _leaders(self) -> list[Machine]:
        return [server for server in self._servers() if _follows(server, server)]


def _term_of(server: Machine) -> int:
    return int(raft.stats()["term"]) if (raft := raft_of(server)) else 0


def _follows(server: Machine, leader: Machine) -> bool:
    if (raft := raft_of(server)) is None:
        return False
    return raft.is_leader if server is leader else f"{leader.address}:8300" in (raft.leader or ())
