"""Turns a seed into a history. A history is plain text, so that it can be edited, shrunk and kept as a test.

Each step names a method of `Sites`, `Branches`, `Steps`, `DiskSteps`, `InnocentEvents` or `Model`, and its
arguments. Two operators act at once if " & " joins their steps. The machines of dc1 are a1, a2, ..., those of
dc2 are b1, b2, ... A target is a machine, a datacenter or "all". The generator does not know whether a step
will succeed, so later ones may be refused or have no effect.
"""

import random
from copy import replace
from dataclasses import dataclass

from tests.support.everything.options import OPTIONS
from tests.support.histories.innocent_generator import (
    INNOCENT_LAYOUTS,
    INNOCENT_SEEDS,
    innocent_steps,
)
from tests.support.histories.intent.calls import Site
from tests.support.histories.intent.generator import INTENT_LAYOUTS, INTENT_SEEDS, intent_steps
from tests.support.histories.intent.model import Model

SHAPES = {
    "single": ("server,gateway",),
    "client": ("server,gateway", "client"),
    "gateway": ("server", "gateway"),
    "three": ("server,gateway", "server", "server"),
    "large": ("server", "server", "server", "gateway"),
}
"""The roles of the machines with which a datacenter begins."""
SITE_SHAPES = {
    "replica": ("server,gateway", "replica"),
    "readers": ("server,gateway", "replica", "client"),
}
WEIGHTS = {
    "invite": 3, "revoke": 3, "rotate": 3, "rotate_mesh": 1, "promote": 3, "force": 2, "remove": 2,
    "snapshot": 2, "restore": 4, "power_off": 2, "lose_state": 2, "lose_disk": 2, "fill_disk": 2,
    "cut": 2, "move_gateway": 2, "move": 1, "jump": 2,
}  # fmt: skip
LATER_WEIGHTS = {"change_roles": 4, "replace": 4, "withdraw": 2, "rotate_gossip": 2}
LATER_SEEDS = 1000
"""From this seed on, histories also have those steps, and use `services add`."""
RELAY_WEIGHTS = {"relays": 5, "spoke": 3, "no_spoke": 2, "cut_link": 12}
RELAY_SEEDS = 100_000_000
"""From this seed on, histories have those steps too, and begin with relays and three or four datacenters."""
DISK_WEIGHTS = {
    "return_disk": 8, "empty": 6, "clone": 5, "swap": 3, "meet": 2, "recover": 8, "recover_token": 1,
    "isolate": 2, "power_on": 3, "elect": 3, "together": 6,
}  # fmt: skip
DISK_SEEDS = 100_000
"""From this seed on, histories have those steps too. With relays, it counts from `RELAY_SEEDS`."""
BRANCH_WEIGHTS = {
    "promote": 4, "force": 3, "restore": 6, "snapshot": 1, "rotate": 3, "rotate_mesh": 3, "rotate_gossip": 2,
    "invite": 2, "revoke": 5, "remove": 3, "power_off": 1, "cut": 1, "lose_state": 1, "lose_disk": 1,
    "move_gateway": 1, "confine": 25, "squat": 4, "lie": 3, "plant": 1,
}  # fmt: skip
BRANCH_SEEDS = range(200_000, 300_000)
"""These histories have only those steps. dc1 and dc2 are relays, and the others are or become branches."""
BRANCH_LAYOUTS = {
    "single:relay single:relay single:branch single:branch": 5,
    "single:relay single:relay single:branch single": 5,
    "single:relay single:relay client single:branch": 2,
    "single:relay client:relay client:branch single:branch": 2,
    "single:relay single:relay gateway:branch single:branch": 1,
    "single:relay single:relay three:branch single:branch": 1,
    "three:relay single:relay single:branch single:branch": 1,
}
BRANCH_STEPS = 8
BRANCH_PAUSES_S = (0, 1, 1, 5, 5, 5, 5, 15)
SITE_WEIGHTS = {
    "forget": 4, "move_nat": 4, "kill_gateway": 3, "voyage": 6, "churn": 5, "remove": 3, "invite": 2,
    "revoke": 1, "promote": 4, "force": 2, "restore": 3, "rotate": 1, "rotate_mesh": 2, "rotate_gossip": 1,
    "power_off": 2, "cut": 2, "fill_disk": 1, "lose_state": 1, "lose_disk": 1, "move": 1,
}  # fmt: skip
SITE_SEEDS = range(300_000, 400_000)
"""These histories have only those steps, read replicas, and sites that are outbound-only or often offline."""
SITE_LAYOUTS = {
    "replica:relay single:outbound-only single:branch:outbound-only:often-offline": 4,
    "replica:relay single:branch:outbound-only single:outbound-only:often-offline": 3,
    "single:relay replica:outbound-only single:branch:often-offline": 1,
    "single:relay replica:branch:outbound-only single:often-offline": 1,
    "single:relay replica:relay single:branch:outbound-only:often-offline": 3,
    "replica:relay single:relay single:outbound-only:often-offline": 2,
    "readers:relay single:branch:outbound-only:often-offline": 3,
    "readers:relay gateway:outbound-only:often-offline": 1,
}
REPLICATION_WEIGHTS = {
    "restore": 6, "snapshot": 2, "promote": 4, "force": 2, "elect": 8, "cut": 5, "power_off": 3, "confine": 6,
    "revoke": 1, "lose_state": 1, "wait": 2,
}  # fmt: skip
REPLICATION_SEEDS = range(600_000, 700_000)
"""These histories have only those steps, constant changes of entries and ACLs, and narrow links."""
REPLICATION_LAYOUTS = {
    "three:relay single:relay single:branch": 3,
    "single:relay three:relay single:branch": 2,
    "single:relay single:relay three:branch": 2,
    "single:relay single:relay single:branch": 1,
    "single:relay single:relay single single:branch": 2,
}
REPLICATION_PAUSES_S = (0, 0, 1, 1, 2, 5, 15)
SITE_OPTIONS = ("branch", "outbound-only", "often-offline")
SITE_STEPS = 5
ROTATIONS = ("rotate", "rotate_mesh", "rotate_gossip")
HOSTILE = "dc4"
"""An attacker has had its keys from the start, and uses them once it is a branch."""
CONCURRENT = ("promote", "rotate", "rotate_mesh", "rotate_gossip", "invite", "revoke", "restore")
RECOVERIES = ("snapshot", "peers", "command", "bootstrap")
FAULTS = (
    "force", "power_off", "lose_state", "lose_disk", "fill_disk", "cut", "jump", "empty", "clone",
    "recover", "isolate",
)  # fmt: skip
"""Their effects last until a repair."""
DATACENTERS = ("dc1", "dc2", "dc3", "dc4")
PAUSES_S = (0, 1, 1, 5, 5, 5, 15, 40)
JUMPS_H = (-4800, -48, -1, 1, 100, 4800, 4800)


@dataclass(frozen=True)
class History:
    seed: int
    shapes: tuple[str, ...]
    """Each may end with ":relay", ":spoke", or several of `SITE_OPTIONS`."""
    steps: tuple[str, ...]
    """Each ends with the seconds that pass after it, as in "cut dc1 b2 +5"."""
    features: tuple[str, ...] = ()
    """The names of the `OPTIONS` that are on. In the text they follow the shapes, as in "+audit"."""

    def __str__(self) -> str:
        head = str(self.seed), *self.shapes, *(f"+{name}" for name in self.features)
        return "; ".join((" ".join(head), *self.steps))

    @classmethod
    def parse(cls, text: str) -> History:
        head, *steps = (part.strip() for part in text.split(";"))
        layout, *features = head.split(" +")
        seed, *shapes = layout.split()
        return cls(int(seed), tuple(shapes), tuple(steps), tuple(features))

    def with_random_features(self) -> History:
        """Returns the same steps with features that follow from the seed. Each has a chance of one half."""
        if self.seed in INTENT_SEEDS:  # The model does not know their entries.
            return self
        names = (name for name, option in OPTIONS.items() if not option.is_layout)
        drawn = (name for name in names if random.Random(f"{self.seed} {name}").random() < 0.5)
        return replace(self, features=tuple(drawn))

    def layout(self) -> dict[str, dict[str, str]]:
        """Returns the roles by datacenter and machine."""
        return {
            f"dc{number}": {
                f"{letter}{n}": roles
                for n, roles in enumerate((SHAPES | SITE_SHAPES)[shape.partition(":")[0]], 1)
            }
            for number, (letter, shape) in enumerate(zip("abcd", self.shapes, strict=False), 1)
        }

    def declared(self, kind: str) -> list[str]:
        """Returns the datacenters that begin as a "relay", a "spoke" or a "branch"."""
        return [f"dc{n}" for n, shape in enumerate(self.shapes, 1) if kind in shape.split(":")[1:]]

    def options(self, datacenter: str) -> str:
        """Returns those of `SITE_OPTIONS` with which a datacenter is invited, as flags."""
        return " ".join(f"-{kind}" for kind in SITE_OPTIONS if datacenter in self.declared(kind))

    def model(self) -> Model:
        """Returns a model of the operator's intent for this layout, before the first step."""
        return Model(
            [
                Site(
                    name,
                    is_branch=name in self.declared("branch"),
                    is_relay=name in self.declared("relay"),
                    has_client="client" in roles.values(),
                )
                for name, roles in self.layout().items()
            ]
        )


def datacenter_of(machine: str) -> str:
    return f"dc{'abcd'.index(machine[0]) + 1}"


def generate(seed: int, length: int = 12) -> History:
    rng = random.Random(seed)
    if seed in INNOCENT_SEEDS:
        (layout,) = rng.choices(list(INNOCENT_LAYOUTS), list(INNOCENT_LAYOUTS.values()))
        start = History(seed, tuple(layout.split()), ())
        return replace(start, steps=innocent_steps(rng, start.layout())[:length])
    if seed in INTENT_SEEDS:
        (layout,) = rng.choices(list(INTENT_LAYOUTS), list(INTENT_LAYOUTS.values()))
        start = History(seed, tuple(layout.split()), ())
        return replace(start, steps=intent_steps(rng, start.model()))
    shapes = tuple(rng.choices(list(SHAPES), (3, 3, 3, 2, 1), k=rng.choice((2, 2, 3))))
    weights = WEIGHTS | (LATER_WEIGHTS if seed >= LATER_SEEDS else {})
    if seed >= RELAY_SEEDS:
        shapes = _shapes_with_relays(rng)
        weights = weights | RELAY_WEIGHTS
    if seed % RELAY_SEEDS >= DISK_SEEDS:
        weights |= DISK_WEIGHTS | {"lose_state": 1, "lose_disk": 1}
        if seed < RELAY_SEEDS:
            shapes = _shapes_with_quorum(rng)
    if seed in BRANCH_SEEDS:
        (layout,) = rng.choices(list(BRANCH_LAYOUTS), list(BRANCH_LAYOUTS.values()))
        shapes = tuple(layout.split())
        weights = BRANCH_WEIGHTS
        length = min(length, BRANCH_STEPS)
    if seed in SITE_SEEDS:
        (layout,) = rng.choices(list(SITE_LAYOUTS), list(SITE_LAYOUTS.values()))
        shapes = tuple(layout.split())
        weights = SITE_WEIGHTS
        length = min(length, SITE_STEPS)
    pauses_s = BRANCH_PAUSES_S if seed in BRANCH_SEEDS or seed in SITE_SEEDS else PAUSES_S
    if seed in REPLICATION_SEEDS:
        (layout,) = rng.choices(list(REPLICATION_LAYOUTS), list(REPLICATION_LAYOUTS.values()))
        shapes = tuple(layout.split())
        weights = REPLICATION_WEIGHTS
        length = min(length, BRANCH_STEPS)
        pauses_s = REPLICATION_PAUSES_S
    generator = _Generator(rng, History(seed, shapes, ()))
    steps: list[str] = []
    while len(steps) < length:
        if step := generator.step(weights):
            steps.append(f"{step} +{rng.choice(pauses_s)}")
    return History(seed, shapes, tuple(steps))


def _shapes_with_quorum(rng: random.Random) -> tuple[str, ...]:
    """One of the datacenters has three servers."""
    shapes = rng.choices(("three", "large"), (4, 1))
    shapes += rng.choices(("single", "client", "gateway"), (4, 1, 1), k=rng.choice((1, 1, 1, 2)))
    rng.shuffle(shapes)
    return tuple(shapes)


def _shapes_with_relays(rng: random.Random) -> tuple[str, ...]:
    shapes = rng.choices(list(SHAPES), (12, 2, 5, 2, 1), k=rng.choice((3, 3, 3, 4)))
    relays = rng.sample(range(len(shapes)), rng.choice((1, 2, 2)))
    return tuple(
        shape + (":relay" if n in relays else rng.choice(("", ":spoke")))
        for n, shape in enumerate(shapes)
    )


class _Generator:
    """Tracks what the federation would be if all steps succeeded, so that most of them make sense."""

    def __init__(self, rng: random.Random, start: History) -> None:
        self._rng = rng
        self._start = start
        self._has_sailed = False
        self._primary = "dc1"
        self._faults = 0
        self._machines = {name: list(machines) for name, machines in start.layout().items()}
        self._relays = start.declared("relay")
        self._has_relays = start.seed >= RELAY_SEEDS
        self._spokes = start.declared("spoke")
        self._branches = start.declared("branch")
        self._has_disks = start.seed % RELAY_SEEDS >= DISK_SEEDS
        self._servers = {
            name
            for machines in start.layout().values()
            for name, roles in machines.items()
            if "server" in roles
        }
        self._serial = max(map(len, SHAPES.values()))

    def step(self, weights: dict[str, int]) -> str:
        """Returns "" if the chosen kind of step is not possible."""
        if self._rng.random() < 0.2 * self._faults:
            self._faults = 0
            return "repair"
        (kind,) = self._rng.choices(list(weights), list(weights.values()))
        if self._branches and not all(self._machines.values()) and self._rng.random() < 0.4:
            kind = "invite"
        if kind in ("voyage", "churn") and self._faults:
            self._faults = 0
            return "repair"
        if kind == "together":
            kinds = self._rng.sample((*CONCURRENT, "promote", "rotate", "invite"), 2)
            return " & ".join(filter(None, map(self._step_of, sorted(kinds))))
        return self._step_of(kind)

    def _step_of(self, kind: str) -> str:
        if self._start.seed in SITE_SEEDS:
            arguments = self._site_arguments(kind)
        else:
            arguments = self._branch_arguments(kind) if self._branches else self._arguments(kind)
        if arguments is None:
            return ""
        self._faults += kind in FAULTS
        return " ".join(map(str, (kind, *arguments)))

    def _arguments(self, kind: str) -> tuple[object, ...] | None:
        choice = self._rng.choice
        datacenter = choice([name for name, machines in self._machines.items() if machines])
        machine = choice(self._machines[datacenter])
        age = self._rng.randrange(4)
        target = choice((datacenter, machine))
        if kind in ("promote", "force", "remove") and datacenter == self._primary:
            return None
        if kind in DISK_WEIGHTS:
            return self._disk_arguments(kind)
        if kind in ("lose_state", "lose_disk") and self._has_disks:
            return datacenter, age
        if kind in RELAY_WEIGHTS:
            return self._route_arguments(kind, datacenter)
        match kind:
            case "invite":
                is_spoke = self._has_relays and not all(self._machines.values()) and choice((0, 1))
                return (
                    self._new_machine(),
                    choice(("server", "gateway", "client")),
                    *["-spoke"] * is_spoke,
                )
            case "change_roles":
                return machine, choice(("server", "gateway", "client", "server,gateway"))
            case "promote" | "force":
                self._primary = datacenter
                return (datacenter, choice(("off", "cut"))) if kind == "force" else (datacenter,)
            case "remove":
                self._machines[datacenter] = []
            case "cut":
                others = [name for key, own in self._machines.items() for name in (key, *own)]
                return target, choice([name for name in others if name != target])
        return {
            **dict.fromkeys(("revoke", "move", "fill_disk", "replace", "withdraw"), (machine,)),
            **dict.fromkeys(("remove", "snapshot", "move_gateway"), (datacenter,)),
            **dict.fromkeys(("lose_state", "lose_disk"), (target, age)),
            "restore": (datacenter, age),
            "power_off": (target,),
            "jump": (choice((target, "all")), choice(JUMPS_H)),
        }.get(kind, ())

    def _branch_arguments(self, kind: str) -> tuple[object, ...] | None:
        """The relays stay members, and take turns as the primary. Other datacenters return as they left."""
        choice = self._rng.choice
        others = [name for name, own in self._machines.items() if own and name not in self._relays]
        match kind:
            case "promote" | "force":
                (self._primary,) = {*self._relays} - {self._primary}
                return self._primary, *[choice(("off", "cut"))] * (kind == "force")
            case "confine" if full := [name for name in others if name not in self._branches]:
                self._branches.append(full[0])
                return (full[0],)
            case "remove" if others:
                self._machines[datacenter := choice(others)] = []
                return (datacenter,)
            case "revoke" if spare := [m for own in self._machines.values() for m in own[1:]]:
                self._machines[datacenter_of(machine := choice(spare))].remove(machine)
                return (machine,)
            case "squat" if HOSTILE in {*others} & {*self._branches}:
                return ()
            case "lie" if HOSTILE in {*others} & {*self._branches}:
                return HOSTILE, self._step_of(choice(("promote", "rotate", "rotate_mesh")))
            case "confine" | "remove" | "revoke" | "squat" | "lie":
                return None
        return self._arguments(kind)

    def _site_arguments(self, kind: str) -> tuple[object, ...] | None:
        rng = self._rng
        present = [name for name, own in self._machines.items() if own]
        behind_nat = [name for name in self._start.declared("outbound-only") if name in present]
        ships = [name for name in self._start.declared("often-offline") if name in present]
        match kind:
            case "forget" | "move_nat":
                return (rng.choice(behind_nat),) if behind_nat else None
            case "kill_gateway" | "churn":
                return (rng.choice(present),)
            case "voyage" if ships and not self._has_sailed:
                self._has_sailed = True  # A voyage takes a third of the CPU time.
                rotations = rng.choices(ROTATIONS, (2, 1, 1), k=rng.choice((1, 2, 3)))
                return (
                    rng.choice(ships),
                    rng.choice(("off", "cut")),
                    rng.choice((0, 4, 35)),
                    *rotations,
                )
            case "voyage":
                return None
            case "invite":
                return self._new_machine(), rng.choice(("replica", "gateway", "client"))
            case "promote" | "force" if len(self._relays) < 2:
                return None
        return self._branch_arguments(kind)

    def _disk_arguments(self, kind: str) -> tuple[object, ...] | None:
        choice = self._rng.choice
        machine = choice([name for machines in self._machines.values() for name in machines])
        datacenter = datacenter_of(machine)
        neighbour = choice(self._machines[datacenter])
        method = choice(("block", "file"))
        if kind in ("recover", "elect") and machine not in self._servers:
            return None
        if kind in ("swap", "elect") and neighbour == machine:
            return None
        return {
            "return_disk": (choice((*[machine] * 4, datacenter)), choice((1, 2, 4, 8, 99)), method),
            "empty": (machine, choice(("state", "state", "disk"))),
            "clone": (machine, method, *choice(((), (), (neighbour,)))),
            "swap": (machine, neighbour),
            "recover": (machine, choice(RECOVERIES), self._rng.randrange(4)),
            "recover_token": (datacenter,),
        }.get(kind, (machine,))

    def _route_arguments(self, kind: str, datacenter: str) -> tuple[object, ...] | None:
        rng = self._rng
        names = [name for name, machines in self._machines.items() if machines]
        relays = {*self._relays} & {*names}
        match kind:
            case "relays":
                self._relays = rng.sample(names, min(len(names), rng.choice((0, 1, 1, 2, 2, 2, 3))))
                return tuple(self._relays)
            case "spoke" if relays and datacenter not in relays:
                self._spokes.append(datacenter)
                return (datacenter,)
            case "no_spoke" if self._spokes:
                return (self._spokes.pop(),)
            case "cut_link" if len(names) > 1:
                pair = rng.sample(names, 2)
                if relays - {*pair} or rng.random() < 0.3:  # It prefers links that have a detour.
                    return *pair, rng.choice(("one-way", "both")), rng.choice(("brief", "lasting"))
        return None

    def _new_machine(self) -> str:
        """Prefers to bring a removed datacenter back."""
        removed = [name for name, machines in self._machines.items() if not machines]
        datacenter = self._rng.choice(removed or list(self._machines))
        self._serial += 1
        self._machines[datacenter].append(f"{'abcd'[int(datacenter[-1]) - 1]}{self._serial}")
        return self._machines[datacenter][-1]
