"""Decides whether this server may vote and acknowledge, from its disk and from the others' reports.

    EMPTY or COPIED --proof--> follows, and votes only for logs that cover its past --caught up--> INTACT
    any --a later generation, or another history of its own--> stops, and its data are set aside
    any --an unrelated cluster has taken its place--> stops

The decisions are in `rules`. This module applies them to the disk and to Raft.

See docs/design/consensus.md.
"""

import asyncio
import logging
import math
import uuid
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from copy import replace
from pathlib import Path
from random import Random

from proconsul.cluster.server_meta import SERVERS_MAX, ServerMeta
from proconsul.domain.operator.lineage import Lineage
from proconsul.domain.operator.standing import (
    COPIED,
    EMPTY,
    INTACT,
    Position,
    StandingReport,
    Waiting,
)
from proconsul.raft.core.types import ConfigurationError, RaftError
from proconsul.raft.errors import Halted
from proconsul.raft.node import RaftNode
from proconsul.runtime.backoff import Backoff
from proconsul.runtime.time_limit import wait_for_event
from proconsul.server.context import ServerContext
from proconsul.server.standing import disk, rules
from proconsul.server.standing.disk import DiskRecord
from proconsul.server.standing.poll import ServerPoll
from proconsul.util.address import host_port
from proconsul.util.errors import ProconsulError
from proconsul.wire.raft import RaftPeer

log = logging.getLogger("proconsul.server")

# The pause between two polls doubles from the first value, after a change, up to one of the others.
PAUSE_S_MIN = 0.05
UNSETTLED_PAUSE_S_MAX = 2.0
PAUSE_S_MAX = 30.0

DEFERENCE_S = 30.0
"""For this long after a start, a longer log of a responding voter is awaited. It may never be elected."""
VERIFY_S = 5.0
_NO_VOTE: Position = (1 << 64, 0)
_ANY_VOTE: Position = (0, 0)


class Standing:
    """Call `load` before Raft starts, and `run` once there is a network."""

    def __init__(
        self,
        context: ServerContext,
        raft: RaftNode,
        poll: ServerPoll,
        directory: Path | None,
        stop: Callable[[Exception], None],
        announce_cluster: Callable[[str], Awaitable[None]],
    ) -> None:
        """`directory` is Raft's, or None in dev mode. `stop` ends the agent with an error."""
        self._context = context
        self._raft = raft
        self._poll = poll
        self._directory = directory
        self._stop = stop
        self._announce_cluster = announce_cluster
        self._record = DiskRecord()
        self._stored: DiskRecord | None = None
        self._renewed_at = 0
        self._inode = "memory"
        self._proof: rules.Proof | None = None
        self._defer_until = math.inf
        self._contacts: set[str] = set()
        self._changed = asyncio.Event()
        self._deciding = asyncio.Lock()
        self._is_stopping = False
        self.waiting: Waiting | None = None
        """Set while a cluster lists this server, and it cannot prove its past."""
        self.others: Sequence[StandingReport] = ()
        """The result of the last poll."""
        self.is_recovering = False

    @property
    def disk(self) -> str:
        """`INTACT`, `COPIED` or `EMPTY`."""
        return {self._inode: INTACT, "": EMPTY}.get(self._record.inode, COPIED)

    @property
    def lineage(self) -> Lineage:
        """The cluster and the generation of this server's log."""
        return self._record.lineage

    async def load(self, *, has_state: bool) -> None:
        """Reads the record, and keeps Raft from voting. Raises `ConfigError` and `OSError`."""
        if self._directory is not None:
            self._inode = await asyncio.to_thread(disk.log_inode, self._directory)
            self._stored = await asyncio.to_thread(disk.read, self._directory)
        if has_state:
            self._record = self._stored or DiskRecord(inode=self._inode)
        await self._restrict(_NO_VOTE)

    async def report(self) -> StandingReport:
        """Returns this server's report. Raises `Halted`."""
        # This is read first, so that an intact disk is never reported with an earlier log.
        state = self.disk
        return replace(
            await self._raft.report(),
            name=self._context.config.identity.node_name,
            lineage=self._record.lineage,
            disk=EMPTY if self._is_stopping else state,
            waiting=self.waiting,
            is_quarantined=self._raft.is_quarantined,
            is_recovering=self.is_recovering,
        )

    async def bootstrap(self, servers: Sequence[RaftPeer], lineage: Lineage | None = None) -> None:
        """Founds a cluster. Raises `ConfigurationError` if this server has one, and `OSError`."""
        async with self._deciding:
            if self._proof is not None or self._raft.has_state:
                raise ConfigurationError("bootstrap only works on new clusters")
            new = Lineage(str(uuid.uuid4()) if len(servers) == 1 else "")
            await self._save(DiskRecord(lineage or new, self._inode))
            self._defer_until = 0.0
            self.waiting = None
            await self._restrict(_NO_VOTE if lineage else _ANY_VOTE)
            await self._raft.bootstrap(servers)
            if lineage:  # Its first leader must have a later term than `first_term`.
                await self._raft.restrict(lineage, _ANY_VOTE, lineage.first_term, responds=True)

    async def poll(self) -> list[StandingReport]:
        """Returns new reports of all servers that gossip or Raft's connections have shown."""
        return await self._poll.query_all([*self._contacts, *(row.address for row in self.others)])

    def look_again(self, address: str = "") -> None:
        """Causes a poll soon, which includes the server at "ip:port"."""
        if address and len(self._contacts) < SERVERS_MAX:
            self._contacts.add(address)
        self._changed.set()

    async def check_joining(self, server: ServerMeta) -> None:
        """Raises `ProconsulError` if this leader must not send its log to that server."""
        if not server.is_proconsul or server.id == self._context.config.identity.node_id:
            return
        address = host_port(server.address)
        # The first call may only find out that a pooled connection is dead.
        other = await self._poll.query(address) or await self._poll.query(address)
        if other is None:
            raise ProconsulError(f"{server.name} is not added to Raft until {address} responds")
        own = await self.report()
        theirs = rules.lineage_of(other)
        if theirs.is_unrelated(self._record.lineage):
            raise ProconsulError(
                f"{server.name} belongs to another cluster ({theirs.cluster}), and is not added to Raft."
                " If it is to join this one, stop it and move its raft directory away"
            )
        if rules.is_ahead(other, own):
            self.look_again(address)
            raise ProconsulError(f"{server.name} has a later history, and is not added to Raft")

    def set_aside(self, reason: str) -> None:
        """Stops the agent. Its next start renames Raft's directory, and fetches the current state."""
        if not (self._is_stopping or self._context.is_stopping):
            self._is_stopping = True
            _ = self._context.spawn("set-aside", self._set_aside(reason))

    async def mark(self, reason: str) -> None:
        """Makes the next start set the data aside. An empty reason undoes that. Raises `OSError`."""
        async with self._deciding:
            await self._save(replace(self._record, set_aside=reason))

    async def _set_aside(self, reason: str) -> None:
        await self._restrict(_NO_VOTE)
        remedy = (
            "Start it again: it then sets its data aside, and fetches the current state."
            f" Writes that are only in {self._directory} may be lost"
        )
        try:
            await self.mark(reason)
        except OSError as error:
            remedy = f"Move {self._directory} away, and start it again ({error})"
        self._stop(
            ProconsulError(f"this server must not use its state, because {reason}. {remedy}")
        )

    async def run(self) -> None:
        """Polls and decides until this server stops."""
        now = asyncio.get_running_loop().time()
        backoff = Backoff(2 * PAUSE_S_MIN, PAUSE_S_MAX, jitter=0, rng=Random(0))
        self._defer_until = min(self._defer_until, now + DEFERENCE_S)
        while not self._is_stopping:
            self._changed.clear()
            before = self._record, self._proof, self._raft.leader
            try:
                await self._look()
            except Halted:
                return
            except OSError as error:
                log.warning("cannot write to %s: %s", self._directory, error)
            pause_s = backoff.fail()
            if before != (self._record, self._proof, self._raft.leader):
                backoff.reset()
                pause_s = PAUSE_S_MIN
            await asyncio.sleep(PAUSE_S_MIN)
            await wait_for_event(self._changed, self._limited(pause_s))

    def _limited(self, pause_s: float) -> float:
        if self.disk != INTACT or self._defer_until:
            return min(pause_s, UNSETTLED_PAUSE_S_MAX)
        is_naming = self._raft.is_leader and not self._record.lineage.cluster
        return pause_s if is_naming else PAUSE_S_MAX

    async def _look(self) -> None:
        listed = (row.address for row in self._raft.configuration()[0].servers)
        addresses = [*self._contacts, *listed]
        self._contacts = set()
        self.others = await self._poll.query_all(addresses)
        async with self._deciding:
            own = await self.report()
            if own.last_index or self._proof or self.disk == INTACT:
                own = replace(own, lineage=rules.learned_lineage(own, self.others))
                await self._check_history(own)
            else:
                own = replace(own, lineage=rules.lineage_to_join(own, self.others))
            if not self._is_stopping:
                await (self._keep(own) if self.disk == INTACT else self._recover(own))

    async def _check_history(self, own: StandingReport) -> None:
        """Stops this server if the others show that its history is not the cluster's."""
        has_managed_ca = self._context.config.agent_ca.enabled
        if other := rules.successor(own, self.others, has_managed_ca=has_managed_ca):
            self.set_aside(f"the cluster was recovered without it, as {other.name} reports")
        elif other := rules.leader_despite_recovery(own, self.others):
            self.set_aside(
                f"the other servers of its peers.json went on with the leader {other.name}"
            )
        elif other := await self._bypassed(own):
            self.set_aside(f"its disk is from before {other.name} saw the servers change")
        elif other := rules.usurper(own, self.others):
            self._is_stopping = True
            await self._restrict(_NO_VOTE)
            self._stop(ProconsulError(
                f"this server has the state of the cluster {rules.lineage_of(own).cluster}, but {other.name}"
                f" has that of {rules.lineage_of(other).cluster}. To join {other.name}, move"
                f" {self._directory} away, and start without `bootstrap`. To keep this state instead,"
                " stop the other servers, move their raft directories away, and run `proconsul operator"
                " raft recover -force` here"
            ))  # fmt: skip

    async def _bypassed(self, own: StandingReport) -> StandingReport | None:
        """Returns a server with a committed configuration that this one lacks, yet leads or commits."""
        for other in self.others:
            if not (rules.knows_later_servers(other, own) and rules.outweighs(other, own)):
                continue
            if own.commit_index >= other.committed_servers_index:
                return other
            if own.leads:
                with suppress(RaftError):
                    await self._raft.verify_leader(asyncio.get_running_loop().time() + VERIFY_S)
                    if rules.knows_later_servers(other, await self.report()):
                        return other
        return None

    async def _keep(self, own: StandingReport) -> None:
        """An intact server defers to better logs at first, because its whole disk may have been reverted."""
        lineage = rules.lineage_of(own)
        floor = rules.best_candidate(own, self.others)
        # After a rebuild that did not learn the ID, a new one would make the lost servers look unrelated.
        is_rebuilt = lineage.history and self._context.config.agent_ca.enabled
        if not is_rebuilt and rules.may_name_cluster(own, self.others):
            lineage = replace(lineage, cluster=str(uuid.uuid4()))
        # Reports show the ID before it is durable, so that no later leader chooses another one.
        self._record = replace(self._record, lineage=lineage)
        has_caught_up = own.leader and own.position >= floor
        if has_caught_up or asyncio.get_running_loop().time() > self._defer_until:
            self._defer_until = 0.0
            floor = _ANY_VOTE
        await self._restrict(floor)
        if own.last_index != self._renewed_at:
            # Rewriting the record changes its inode, which reveals a restore of an earlier copy.
            self._renewed_at = own.last_index
            self._stored = None
        await self._save(self._record)

    async def _recover(self, own: StandingReport) -> None:
        result = self._proof or rules.prove(own, self.others)
        if not isinstance(result, rules.Proof):
            self._note_waiting(result)
            return
        self._note_waiting(rules.awaited_log(own, self.others, result))
        await self._save(replace(self._record, lineage=rules.lineage_of(own)))
        self._proof = result
        await self._restrict(result.position)
        if await self._raft.is_durable(result.position, result.term):
            await self._save(replace(self._record, inode=self._inode))
            self._defer_until = 0.0
            self.waiting = None
            log.info("this server has caught up, and may vote: index=%d", result.position[1])

    def _note_waiting(self, unproven: rules.Unproven | None) -> None:
        before, self.waiting = self.waiting, None
        if unproven is not None:
            names = tuple(map(self._poll.name_of, unproven.awaited))
            self.waiting = Waiting(names, unproven.best.name)
            if self.waiting != before and not unproven.best.leader:
                log.warning(
                    "This server does not vote, because its raft directory was %s. %s",
                    self.disk, self.waiting.explain(),
                )  # fmt: skip

    async def _restrict(self, floor: Position) -> None:
        """Lets Raft vote only for logs that have reached `floor`."""
        proof = self._proof
        is_stopping = self._is_stopping
        await self._raft.restrict(
            self._record.lineage,
            _NO_VOTE if is_stopping else floor,
            proof.term if proof else 0,
            responds=not is_stopping and (self.disk == INTACT or proof is not None),
        )
        await self._announce_cluster(self._record.lineage.cluster)

    async def _save(self, record: DiskRecord) -> None:
        if self._directory is not None and record != self._stored:
            await asyncio.to_thread(disk.write, self._directory, record)
        self._record = self._stored = record
