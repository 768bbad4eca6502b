"""The refusals that the model expects. Any other refusal fails the history."""

import re
from collections.abc import Collection
from math import inf
from typing import NamedTuple

from tests.support.histories.copies import raft_of, voters_of
from tests.support.histories.generator import DATACENTERS, FAULTS
lazy from tests.support.histories.ledger import Ledger
lazy from tests.support.simulation.machine import Machine

RECENT_S = 30
DETECTION_S = 10
"""How long gossip may show a dead machine as alive."""
RECONCILE_S = 60
"""How long a new leader believes its catalog about a machine that gossip has not shown it."""
REWINDING = {"return_disk", "recover", "lose_state", "lose_disk", "empty", "restore", "force"}
"""After these, a server may lack keys and tokens that the others have."""
DISRUPTIVE = {
    "repair",
    "move",
    "move_gateway",
    "swap",
    "return_disk",
    "revoke",
    "change_roles",
    "forget",
    "move_nat",
    "kill_gateway",
}
"""For `RECENT_S` after these, a request may meet a dead connection although the status is green."""


class Refusal(NamedTuple):
    circumstance: str
    """What the model must know before the step: a fact, or the kind of a step whose effect lasts."""
    message: str
    """A regular expression."""


EXPECTED = (
    Refusal("disturbed", r"No cluster leader|[Ll]eadership lost|No known Consul servers"),
    Refusal("disturbed", r"No path to datacenter|[Cc]onnection refused|timed out|deadline"),
    Refusal("disturbed", r"no server of dc\d runs|[Cc]onnection reset|i/o timeout"),
    Refusal(
        "disturbed", r"does not (answer|respond)|no server of \S+ responds|cannot be inspected"
    ),
    Refusal("disturbed", r"no server has enrolled this machine|has no mesh gateway"),
    Refusal("disturbed", r"did not catch up|is not in sync|Raft peer that gossip does not know"),
    Refusal("disturbed", r"has_leader is not true|a superseded server|quorum"),
    Refusal("disturbed", r"session shutdown|failed towards datacenter|is silent|\bEOF\b"),
    Refusal("disturbed", r"failed to get conn|may or may not have taken effect|no answer"),
    Refusal("disturbed", r"\d+/\d+ nodes reported (success|failure)"),
    Refusal("disturbed", r"cannot restore snapshot now"),  # The leader cannot commit.
    Refusal("rewound", r"is not listed|ACL not found|unknown ca|certificate verify failed"),
    Refusal("concurrent", r"is being promoted|meanwhile|the primary has moved|competing promotion"),
    Refusal("concurrent", r"does not know this invitation|lost by a promotion or a restore"),
    # The disk may be from the time when its datacenter was the primary.
    Refusal("return_disk", r"does not know this invitation"),
    *(Refusal(f"forgot {name}", f"there is no datacenter '?{name}") for name in DATACENTERS),
    *(Refusal(f"forgot {name}", rf"no machine '{name}/\w+' is listed") for name in DATACENTERS),
    Refusal("force", r"does not know this invitation"),  # The deposed primary is cut off.
    # An empty secondary needs the primary to resolve the operator's token.
    Refusal("recovering in an outage", r"Error restoring snapshot: .* token could not be checked"),
    Refusal("rewound", r"could not be checked, so it lacks permission 'keyring:"),
    Refusal("superseded", r"has no state to recover from"),  # It has set its data aside.
    Refusal("just died", r"belongs to a living node"),
    Refusal("earlier catalog", r"belongs to a living node"),
    Refusal("fill_disk", r"disk is full|[Nn]o space left|do not fit on the disk"),
    Refusal("jump", r"expired|not yet valid|clock"),
    Refusal("rotating", r"rotation"),
    Refusal("last server", r"(last|only) server"),
    Refusal("only voter", r"has a leader at \S+ so it needs no recovery"),
    Refusal("last gateway", r"(last|only) (mesh )?gateway"),
)


def is_expected(message: str, circumstances: Collection[str]) -> bool:
    return any(
        refusal.circumstance in circumstances and re.search(refusal.message, message)
        for refusal in EXPECTED
    )


class Circumstances:
    """What the model knows that may justify a refusal."""

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self.unsettled: set[str] = set()
        """The kinds of the disruptive steps since the status was last green."""
        self._ended_at: dict[str, float] = {}

    def note(self, kind: str) -> None:
        self._ended_at[kind] = self._ledger.federation.now

    def before(self, kind: str, arguments: Collection[str], *, is_alone: bool) -> set[str]:
        federation = self._ledger.federation
        recent = {name for name, at in self._ended_at.items() if federation.now - at < RECENT_S}
        facts = {
            "disturbed": self.unsettled or recent & DISRUPTIVE or kind in ("force", "recover"),
            "rewound": self.unsettled & REWINDING,
            "recovering in an outage": kind in ("recover", "restore")
            and self.unsettled & {*FAULTS, "revoke"},
            "just died": federation.now - self._ended_at.get("empty", -inf) < DETECTION_S,
            "earlier catalog": any(
                federation.now - self._ended_at.get(name, -inf) < RECONCILE_S
                for name in ("return_disk", "recover")
            ),
            "concurrent": not is_alone,
            "rotating": self._ledger.rotations or not is_alone,
        }
        known = self.unsettled | recent | {name for name, is_true in facts.items() if is_true}
        if "return_disk" in self.unsettled:
            known |= {f"forgot {name}" for name in self._ledger.forgotten}
        repeated = self._ledger.changing if kind == "repair" else ()
        for machine in self._ledger.machines:
            if machine.name in arguments or machine in repeated:
                known |= self._about(machine)
        return known

    def _about(self, machine: Machine) -> set[str]:
        ledger = self._ledger
        others = [m for m in ledger.federation.of(machine.datacenter) if m.units and m != machine]
        facts = {
            "superseded": machine in ledger.copies[machine.datacenter].superseded,
            "last server": not any(other.is_server for other in others),
            "last gateway": not any(other.is_gateway for other in others),
        }
        return {name for name, is_true in facts.items() if is_true}

    def after(self, arguments: Collection[str]) -> set[str]:
        """Returns what can be known only once a step has started its machine."""
        servers = [m for m in self._ledger.machines if m.name in arguments and raft_of(m)]
        return {"only voter" for server in servers if voters_of(server) == 1}
