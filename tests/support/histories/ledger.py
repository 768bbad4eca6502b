"""What the federation has promised its operator during a history. The invariants compare it with reality."""

import gzip
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from pathlib import Path

from tests.support.histories.attacker import BAIT
from tests.support.histories.copies import Copies
from tests.support.histories.generator import DATACENTERS, datacenter_of
from tests.support.histories.preconditions import precondition
from tests.support.histories.registers import Registers
from tests.support.simulation.commands import run_command
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import AddedService, Service
from tests.support.simulation.thief import Thief


@dataclass(frozen=True)
class Snapshot:
    path: Path
    keys: frozenset[str]
    policies: frozenset[str]
    """Empty unless it is the primary's."""
    rotations: int
    mesh_changes: int

    @property
    def has_intention(self) -> bool:
        content = gzip.decompress(self.path.read_bytes())
        if BAIT.encode() in content:  # All snapshots have the intention of the bait.
            return b"@branches" in content
        return b"SourceName" in content or b"service-intentions" in content


@dataclass
class Expulsion:
    """A revocation or a removal. Its machines keep running, and thieves have copies of their disks."""

    command: str
    datacenter: str
    thieves: list[Thief]
    callers: list[Service]
    witnesses: set[Machine] = field(default_factory=set)
    """The servers that must know of it. Without any, the operator has to repeat the command."""
    was_committed: bool = False
    has_spread: bool = False
    """True once all servers and sidecars have had the chance to learn of it."""

    @property
    def is_removal(self) -> bool:
        return self.command.startswith("federation remove")


class Ledger:
    def __init__(self, federation: Federation) -> None:
        self.federation = federation
        self.keys: dict[str, set[str]] = defaultdict(set)
        """The acknowledged writes to each datacenter that no restore has undone."""
        self.policies: set[str] = set()
        """The same for global writes, which a forced promotion may lose, too."""
        self.snapshots: dict[str, list[Snapshot]] = defaultdict(list)
        self.lost: dict[str, int] = {}
        """The datacenters that have lost their state, with the age of the snapshot to recover from."""
        self.primaries = {"dc1"}
        """The datacenters that may be the primary, since the outcome of a promotion can be unknown."""
        self.rotations = 0
        """How often the operator has started a rotation of the agents' CA."""
        self.expulsions: list[Expulsion] = []
        self.services: dict[str, tuple[Service, Service]] = {}
        """The caller "web" and the called "api" of each datacenter."""
        self.outsiders: dict[str, Callable[[], bool]] = {}
        """By the source in its intention: makes a call from the edge or the peer, and says if it passes."""
        self.withdrawn: dict[AddedService, set[Machine]] = {}
        """Services whose name was withdrawn, with the servers that must know of it."""
        self.changing: dict[Machine, str] = {}
        """The new roles of machines whose change has an unknown outcome."""
        self.starting_empty: set[Machine] = set()
        """The successors of only servers, until they are enrolled."""
        self.knows_setting: set[Machine] = set()
        """The servers that must have the latest relays and spokes."""
        self.registers = {name: Registers(lambda: federation.now) for name in DATACENTERS}
        self.copies = {
            name: Copies(federation, name, partial(self._allow_loss, name)) for name in DATACENTERS
        }
        self.missed_rotation: set[Machine] = set()
        """The machines whose disk has returned from before a rotation, until all have the same roots."""
        self.forgotten: set[str] = set()
        """The datacenters that joined after a returned disk of the primary was saved."""
        self.skipped: set[str] = set()
        """The datacenters that a rotation has skipped because of such disks."""
        self.replaced_disks: set[Machine] = set()
        """The machines whose disk has returned from before their last enrolment."""
        self.mesh_changes = 0
        """How many steps may have changed the gateways or sidecars, or their health."""
        self.lose_intention: Callable[[], None] = lambda: None
        """It is called before the primary returns to a state that denies all calls."""
        self.lacks_intention = False
        """True from the restore of a snapshot without the intention until the operator sets it again."""
        self._serials = count(1)

    @property
    def machines(self) -> list[Machine]:
        return list(self.federation.machines.values())

    @property
    def datacenters(self) -> list[str]:
        """The primary comes first."""
        names = {machine.datacenter for machine in self.machines}
        return sorted(names, key=lambda name: (name != self.federation.primary, name))

    def select(self, target: str) -> list[Machine]:
        """Returns the machines that a step names. Raises `Impossible` if there are none."""
        found = [m for m in self.machines if target in (m.name, m.datacenter, "all")]
        if target.endswith("'"):
            found = [m for m in self.copies[datacenter_of(target)].clones if f"{m}'" == target]
        precondition(found, f"{target} does not belong to the federation")
        return found

    def agents(self, datacenter: str) -> list[Machine]:
        """Returns the machines on which clients run, which includes clones."""
        return [*self.federation.of(datacenter), *self.copies[datacenter].clones]

    def is_binding(self, machine: Machine) -> bool:
        """Returns True if the federation must stand by a response that this agent has just given."""
        datacenter = machine.datacenter
        return machine in self.agents(datacenter) and self.copies[datacenter].is_binding(machine)

    def erase(self, machine: Machine, *, whole_disk: bool = False) -> None:
        """Powers a machine off, and deletes Raft's directory or everything."""
        self.copies[machine.datacenter].empty(machine)
        machine.lose_state()
        if whole_disk:
            machine.lose_disk()
            self.replaced_disks.discard(machine)
            self.missed_rotation.discard(machine)
            self.forget_copy(machine)

    def _allow_loss(self, datacenter: str) -> None:
        self.registers[datacenter].allow_loss()
        self.keys[datacenter] = set()
        if datacenter in self.primaries:
            self.policies = set()

    def set_intention(self, action: str = "allow") -> None:
        """Allows or denies the calls from every "web" and outsider to "api"."""
        sources = ("web", "branches:web") if self.federation.branches else ("web",)
        for source in (*sources, *self.outsiders):
            self.federation.server().run(f"intention create -replace -{action} {source} api")
        self.lacks_intention = False

    def start_writes(self) -> None:
        """Starts a write to each datacenter and a global one, which run alongside the next step."""

        async def write(machine: Machine, command: str, acknowledged: set[str]) -> None:
            name = f"w{next(self._serials)}"
            result = await run_command([*command.split(), name], machine.token)
            if result and self.is_binding(machine):
                acknowledged.add(name)  # A restore replaces the set, which voids writes in flight.

        for datacenter in self.datacenters:
            running = [machine for machine in self.federation.of(datacenter) if machine.running]
            if running and datacenter not in self.lost:
                running[-1].spawn(write(running[-1], "kv put", self.keys[datacenter]))
                if datacenter == self.federation.primary:
                    running[-1].spawn(write(running[-1], "acl policy create -name", self.policies))

    def save(self, datacenter: str) -> None:
        keys = frozenset(self.keys[datacenter])
        policies = frozenset(self.policies if self.primaries == {datacenter} else ())
        path = self.federation.snapshot(datacenter)
        assert self.is_binding(self.federation.server(datacenter)), "a superseded server saved it"
        keys &= self.keys[datacenter]  # A loss may have been excused in the meantime.
        policies &= self.policies
        snapshot = Snapshot(path, keys, policies, self.rotations, self.mesh_changes)
        self.snapshots[datacenter].append(snapshot)

    def has_present_mesh(self, datacenter: str, age: str) -> bool:
        """Returns True if a snapshot has the present gateways, sidecars and intention."""
        snapshots = self.snapshots[datacenter]
        return snapshots[-1 - int(age) % len(snapshots)].mesh_changes == self.mesh_changes

    def rewind(self, datacenter: str, age: int) -> Snapshot:
        """Returns a snapshot to restore, the newest for the age 0, and gives up the writes that it lacks."""
        snapshots = self.snapshots[datacenter]
        snapshot = snapshots[-1 - age % len(snapshots)]
        self.keys[datacenter] = self.keys[datacenter] & snapshot.keys
        if datacenter in self.primaries:
            self.policies = self.policies & snapshot.policies
            if not snapshot.has_intention:
                self.lacks_intention = True
                self.lose_intention()
        return snapshot

    def forget_copy(self, server: Machine) -> None:
        """Notes that a server's copy of the membership record is gone."""
        self.knows_setting.discard(server)
        for expulsion in self.expulsions:
            expulsion.witnesses.discard(server)
        for witnesses in self.withdrawn.values():
            witnesses.discard(server)
