"""One simulated server: the machine, its disk, its clock, and a key-value state machine.

It does the same as `raft`: it executes outputs in their order, writes the pending ones in one batch, applies
committed entries, and answers clients.
"""

from collections.abc import Callable
from copy import replace
from dataclasses import dataclass

from proconsul.raft.core.log import Log
from proconsul.raft.core.machine import Raft
from proconsul.raft.core.membership import of_entry
from proconsul.raft.core.types import (
    Diverged,
    Forked,
    RaftError,
    RaftOutput,
    Role,
    RoleChanged,
    SnapshotMeta,
    Verified,
)
from proconsul.wire.raft import (
    Configuration,
    Entry,
    InstallSnapshotRequest,
    InstallSnapshotResponse,
    LogType,
    RaftRequest,
    RaftResponse,
)
from tests.support.raftsim.clock import Life
from tests.support.raftsim.disk import Image, SimDisk
from tests.support.raftsim.standing import SimStanding
lazy from tests.support.raftsim.world import SimWorld


@dataclass(frozen=True, slots=True)
class ClientResult:
    """The result for a client. `ok` is False if the operation did not happen, None if it may have."""

    ok: bool | None
    result: object = None
    leader: str = ""
    """The server to try instead."""


type OnResult = Callable[[ClientResult], None]
UNKNOWN = ClientResult(None)
_NOTHING = SnapshotMeta(0, 0, Configuration(), 0)


class SimServer:
    """A server. Its name, disk and clock are permanent, and the rest is new after each boot."""

    def __init__(self, world: SimWorld, name: str) -> None:
        self.world = world
        self.name = name
        self.disk = SimDisk(world.rng)
        self.lost_disks: list[SimDisk] = []
        """Its earlier disks. Only the invariants read them."""
        self._rate = world.rng.uniform(1 / world.drift, world.drift)
        """Seconds on its clock per second of the simulation."""
        self._origin = world.rng.uniform(0, 1000)
        self.life = Life()
        self.life.alive = False

    def now(self) -> float:
        """Returns the time on this server's own clock."""
        return self._origin + self.world.time.now * self._rate

    # -- life

    def boot(self) -> None:
        """Starts from the data on the disk."""
        world = self.world
        disk = self.disk
        self.life = Life()
        self._unwritten: list[RaftOutput] = []
        self._writing: list[RaftOutput] = []
        self._armed: float | None = None
        self._waiting: dict[int, tuple[int, bytes, OnResult]] = {}
        """Index -> (term, data, client) for entries whose clients wait for the commit."""
        self._taking = False
        self.read_only = False
        """True if the last write found the disk full."""
        disk.choose_image()
        meta = _NOTHING if disk.image is None else disk.image.meta
        self._restore(disk.image, meta)
        log = Log(disk, meta.index, meta.term)
        snapshot = meta if disk.image is not None else None
        config = replace(world.config, pre_vote=self.name not in world.network.old)
        self.core = Raft(config, self.name, self.name, log, disk.hard, snapshot, world.rng)
        world.checks.booted(self)
        self._standing = SimStanding(self)
        if world.disk_faults:
            self._standing.start()
        self.core.start(self.now())
        self.pump()

    def crash(self) -> None:
        """Turns off the power. Some, all or none of the data being written is on the disk."""
        self.life.alive = False
        self.disk.crashed(self._writing)

    def pause(self, duration_s: float) -> None:
        """Stops the process (SIGSTOP) for a while."""
        self.life.paused_until = self.world.time.now + duration_s

    # -- outputs

    def pump(self) -> None:
        """Executes the machine's outputs, then sets its timer."""
        world = self.world
        core = self.core
        while self.life.alive and (out := core.take_output()) is not None:
            world.checks.output(self, out)
            world.network.send(self, out.send)
            if out.writes or out.send_durable:
                self._unwritten.append(out)
                self._write()
            if out.commit_index:
                self._apply(out.commit_index)
            for event in out.events:
                assert not isinstance(event, Forked), "a committed entry would be deleted"
                if isinstance(event, RoleChanged):
                    self._role_changed(event)
                elif isinstance(event, Diverged):
                    self.disk.abandon_image()
                    self._restore(None, _NOTHING)
                elif isinstance(event, Verified):
                    assert callable(event.token)
                    event.token(event.ok)
        at = core.get_timer() if self.life.alive else None
        if at is not None and (self._armed is None or at < self._armed):
            self._armed = at
            when = max((at - self._origin) / self._rate, world.time.now)
            world.time.at(when, self.life, lambda: self._tick(at))

    def _tick(self, armed: float) -> None:
        if armed != self._armed:
            return
        self._armed = None
        now = max(self.now(), armed)
        at = self.core.get_timer()
        if at is not None and now >= at:
            self.core.handle_timer(now)
            after = self.core.get_timer()
            assert after is None or after > now, "the timer spins"
        self.pump()

    def _role_changed(self, event: RoleChanged) -> None:
        if event.role is Role.LEADER:
            self.world.note(f"{self.name} leads term {event.term}")
            self.world.faults.on_leader(self)
            return
        if event.role is Role.CANDIDATE:
            self.world.faults.on_candidate(self)
        waiting, self._waiting = self._waiting, {}
        for _, _, on_result in waiting.values():
            on_result(UNKNOWN)

    def _write(self) -> None:
        """Writes all waiting outputs as one batch, unless the disk is busy."""
        if self._writing or not self._unwritten:
            return
        self._writing, self._unwritten = self._unwritten, []
        if any(out.writes for out in self._writing):
            time = self.world.time
            time.at(time.now + self.disk.write_s(), self.life, self._sync)
        else:
            self._written()

    def _sync(self) -> None:
        disk = self.disk
        time = self.world.time
        if disk.failing:
            disk.failing = False
            self.world.note(f"{self.name} halts: sync failed")
            self.restart()
        elif disk.full:
            self.read_only = True
            time.at(time.now + 0.2, self.life, self._sync)
            self.core.disk_filled(self.now())
            self.pump()
        else:
            self.read_only = False
            disk.write(self._writing)
            if not self._maybe_crash("after a sync"):
                self._written()
                self.pump()

    def _maybe_crash(self, when: str) -> bool:
        """Sometimes crashes at a critical moment. Returns True if it did."""
        if self.world.rng.random() >= self.world.unlucky:
            return False
        self.world.note(f"{self.name} crashes {when}")
        self._writing = []
        self.restart()
        return True

    def restart(self) -> None:
        """Crashes, and boots a little later."""
        self.crash()
        self.world.time.after(self.world.rng.uniform(0.2, 2), self._reboot)

    def _reboot(self) -> None:
        if not self.life.alive:
            self.boot()

    def _written(self) -> None:
        batch, self._writing = self._writing, []
        for out in batch:
            self.world.network.send(self, out.send_durable)
        self.core.persisted(batch[-1].seq, self.now())
        self._write()

    # -- other servers

    def serve(self, token: object, request: RaftRequest, image: Image | None) -> None:
        """Receives a request from another server."""
        self._standing.admit(lambda: self._handle(token, request, image))

    def _handle(self, token: object, request: RaftRequest, image: Image | None) -> None:
        if isinstance(request, InstallSnapshotRequest):
            stale = request.term < self.core.state.term
            self.core.request(token, request, self.now())
            self.pump()
            if not stale and image is not None and self.life.alive:
                time = self.world.time
                when = time.now + self.world.rng.uniform(0.005, 0.3)
                time.at(when, self.life, lambda: self._received(token, image, request.term))
            return
        self.core.request(token, request, self.now())
        self.pump()

    def _received(self, token: object, image: Image, term: int) -> None:
        core = self.core
        ok = True
        if not core.snapshot_wanted(image.meta):
            core.snapshot_aborted(self.now())
        elif core.state.term != term or core.state.role is Role.LEADER or self.disk.full:
            core.snapshot_aborted(self.now())
            ok = False
        else:
            self.disk.image = image
            if self._maybe_crash("with a new snapshot"):
                return
            self._restore(image, image.meta)
            self.world.checks.restored(self, image)
            core.snapshot_installed(image.meta, self.now())
        self.pump()
        self.world.network.respond(token, InstallSnapshotResponse(core.state.term, ok))

    def on_response(
        self, rid: int, response: RaftResponse | None, snapshot_index: int | None
    ) -> None:
        """Receives the response to a request of this server, or None after a failure."""
        core = self.core
        now = self.now()
        if response is None:
            core.failed(rid, now)
        elif snapshot_index is not None:
            assert isinstance(response, InstallSnapshotResponse)
            core.snapshot_sent(rid, response.term, response.success, snapshot_index, now)
        else:
            core.response(rid, response, now)
        self.pump()

    # -- state machine

    def _restore(self, image: Image | None, meta: SnapshotMeta) -> None:
        self.values = dict(image.values) if image is not None else {}
        self.digest = image.digest if image is not None else 0
        self.applied_index = meta.index
        self._applied_term = meta.term
        self._members = meta.configuration
        self._members_index = meta.configuration_index

    def _apply(self, commit: int) -> None:
        self.world.checks.committed(self, commit)
        log = self.core.state.log
        while self.applied_index < commit:
            entry = log.get(self.applied_index + 1)
            result = self._applied(entry)
            waiter = self._waiting.pop(entry.index, None)
            if waiter is not None:
                term, data, on_result = waiter
                if term != entry.term:
                    on_result(UNKNOWN)  # this step also ended the leadership
                    continue
                self.world.checks.acknowledged(self, entry, data)
                on_result(ClientResult(True, result))

    def _applied(self, entry: Entry) -> object:
        self.applied_index = entry.index
        self._applied_term = entry.term
        self.digest = hash((self.digest, entry.index, entry.term, entry.data))
        self.world.checks.applied(self, entry)
        if entry.type is LogType.CONFIGURATION:
            configuration = of_entry(entry)
            assert configuration is not None
            self._members = configuration
            self._members_index = entry.index
            return None
        if entry.type is not LogType.COMMAND:
            return None
        verb, key, old, new = entry.data.decode().split(" ")
        if verb == "cas" and self.values.get(key, b"").decode() != old:
            return False
        if new:
            self.values[key] = new.encode()
        else:
            self.values.pop(key, None)
        return True

    def take_snapshot(self) -> None:
        """Takes a snapshot of the present state, which becomes durable a little later."""
        if self._taking or self.disk.full or self.applied_index == 0:
            return
        self._taking = True
        meta = SnapshotMeta(
            self.applied_index, self._applied_term, self._members, self._members_index
        )
        image = Image(meta, dict(self.values), self.digest)

        def durable() -> None:
            self._taking = False
            log = self.core.state.log
            if meta.index > log.snapshot_index and log.contains(meta.index, meta.term):
                self.disk.image = image
                self.core.compact(meta.index, meta.term)
                self.pump()

        time = self.world.time
        time.at(time.now + self.world.rng.uniform(0.005, 0.3), self.life, durable)

    def restore_outside(self) -> None:
        """Restores a snapshot as an operator does, but with the present state at a higher index.

        So clients notice only that writes without a commit are lost.
        """
        if self._taking or self.disk.full:
            return
        rng = self.world.rng
        last = self.core.state.log.last_index
        try:
            meta = self.core.begin_restore(last + rng.randint(0, 30))
        except RaftError:
            return
        self._taking = True
        self.world.note(f"{self.name} restores a snapshot as {meta.index} of term {meta.term}")
        time = self.world.time
        time.at(time.now + rng.uniform(0.005, 0.3), self.life, lambda: self._replaced(meta))

    def _replaced(self, meta: SnapshotMeta) -> None:
        self._taking = False
        if not self.core.may_restore(meta):
            return
        self.disk.image = Image(meta, dict(self.values), hash((self.digest, meta.index, meta.term)))
        self.world.checks.restored_outside(self, self.disk.image)
        if self._maybe_crash("with a snapshot from outside"):
            return
        self._restore(self.disk.image, meta)
        waiting, self._waiting = self._waiting, {}
        for _, _, on_result in waiting.values():
            on_result(UNKNOWN)
        self.core.restored(meta, self.now())
        self.pump()

    # -- clients

    def propose(self, data: bytes, on_result: OnResult) -> None:
        """Proposes a command. `on_result` is called once, unless the server crashes before."""
        if self.read_only:
            on_result(ClientResult(False))
            return
        try:
            index = self.core.propose([(LogType.COMMAND, data)], self.now())
        except RaftError:
            on_result(ClientResult(False, leader=self._leader()))
            return
        self._waiting[index] = (self.core.state.log.term(index), data, on_result)
        self.pump()

    def read(self, key: str, on_result: OnResult) -> None:
        """Makes a `consistent` read: a quorum confirms it, after a first commit in this term."""
        state = self.core.state

        def verified(ok: object) -> None:
            on_result(ClientResult(True, self.values.get(key)) if ok else ClientResult(False))

        if state.role is not Role.LEADER or state.log.term(state.commit_index) != state.term:
            on_result(ClientResult(False, leader=self._leader()))
            return
        self.core.verify(verified, self.now())
        self.pump()

    def _leader(self) -> str:
        leader = self.core.state.leader
        return leader[0] if leader is not None else ""
