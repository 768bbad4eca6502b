"""How long calls between services may fail after each kind of step."""

from collections import Counter, defaultdict
from math import inf

from tests.support.histories.ledger import Ledger
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import Service

HARMLESS = (
    "invite", "rotate", "rotate_mesh", "rotate_gossip", "promote", "snapshot", "restore", "remove",
    "withdraw", "elect", "recover_token", "power_on", "repair", "wait", "plant", "squat", "churn",
)  # fmt: skip
OUTAGES_S: dict[str, float] = {
    **dict.fromkeys(HARMLESS, 0),
    **dict.fromkeys(("relays", "spoke", "no_spoke"), 10),
    **dict.fromkeys(("forget", "move_nat", "kill_gateway"), 15),
    **dict.fromkeys(("move", "move_gateway", "swap", "meet", "confine"), 60),
    **dict.fromkeys(("revoke", "replace", "change_roles", "force", "recover", "clone"), inf),
    **dict.fromkeys(("power_off", "lose_state", "lose_disk", "empty", "return_disk"), inf),
    **dict.fromkeys(("fill_disk", "cut", "cut_link", "isolate", "jump", "lie", "voyage"), inf),
}
"""The budget of the calls whose gateways or sidecars a step hits. That of all other calls is zero.

`inf` lasts until the faults have ended and the status is green.
"""
REDIAL_S = 5
"""Revoking a branch's present or former server or gateway closes its tunnels (docs/design/tunnels.md)."""


class Budgets:
    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._step = "the start"
        self._outage_ends: dict[str, float] = defaultdict(float)
        """By datacenter."""
        self._working: set[tuple[Service, Service]] = set()
        """The pairs that have made a call since their last outage without a limit."""
        self._may_have_tunnel: set[Machine] = set()
        self.counts = Counter[str]()
        self.overruns: list[str] = []

    def begin(self, kind: str, arguments: list[str], *, is_calm: bool) -> None:
        """Grants a step its budget. Unless `is_calm`, it comes on top of an unrepaired fault."""
        ledger = self._ledger
        self._step = " ".join((kind, *arguments))
        targets = [m for m in ledger.machines if {m.name, m.datacenter, "all"} & {*arguments}]
        hit = {machine.datacenter for machine in targets}
        self._may_have_tunnel.update(m for m in targets if m.is_server or m.is_gateway)
        if kind == "recover":  # The step powers the other servers off.
            targets = [server for name in hit for server in ledger.federation.servers(name)]
            _, method, age, *_ = *arguments, "0"
            for name in hit if method in ("snapshot", "bootstrap") else ():
                if ledger.snapshots[name] and not ledger.has_present_mesh(name, age):
                    self.suspend(name)  # As after a restore, the catalog has earlier addresses.
        outage_s = OUTAGES_S[kind]
        if kind == "lie" and is_calm:
            self.suspend(arguments[0])
        elif kind == "lie" or (kind == "voyage" and int(arguments[2])):  # All clocks jump.
            self.suspend()
        elif kind == "remove":
            self.suspend(*hit)
        elif kind == "force" or (kind == "restore" and not ledger.has_present_mesh(*arguments)):
            self.suspend()
        elif kind == "return_disk" and {*ledger.federation.servers(ledger.federation.primary)} <= {
            *targets
        }:
            self.suspend()  # As after a restore, the primary may lack the intention.
        elif not is_calm and (outage_s or kind in ("restore", "promote", "rotate_mesh")):
            self.suspend(*(() if hit & ledger.primaries else hit))
        elif kind in ("jump", "relays"):
            for datacenter in ledger.datacenters:
                self._allow(datacenter, outage_s)
        elif outage_s:
            hosts = {web.machine for web, _ in ledger.services.values()}
            for machine in targets:
                is_only_server = ledger.federation.servers(machine.datacenter) == [machine]
                if machine.is_gateway or machine in hosts or is_only_server:
                    self._allow(machine.datacenter, outage_s)
            if kind == "revoke" and self._may_have_tunnel.intersection(targets):
                for name in hit & ledger.federation.branches & {*ledger.federation.network.nats}:
                    self._allow(name, REDIAL_S)

    def suspend(self, *datacenters: str) -> None:
        """Lets the calls of these datacenters, or of all, fail until `resume`."""
        for datacenter in datacenters or self._ledger.datacenters:
            self._allow(datacenter, inf)

    def _allow(self, datacenter: str, outage_s: float) -> None:
        federation = self._ledger.federation
        for name in self._ledger.datacenters if datacenter in federation.relays else [datacenter]:
            self._outage_ends[name] = max(self._outage_ends[name], federation.now + outage_s)

    def resume(self) -> None:
        """Ends the outages without a limit. A pair may still lack its sidecar or its intention."""
        ended = {name for name, end in self._outage_ends.items() if end == inf}
        self._outage_ends.update(dict.fromkeys(ended, self._ledger.federation.now + 5))
        self._working = {
            pair for pair in self._working if ended.isdisjoint(s.machine.datacenter for s in pair)
        }

    def record(self, web: Service, api: Service, started: float, *, has_passed: bool) -> None:
        is_due = all(started > self._outage_ends[side.machine.datacenter] for side in (web, api))
        if is_due and has_passed:
            self._working.add((web, api))
        is_due = is_due and (web, api) in self._working
        self.counts.update(calls=1, due=int(is_due), failed=int(not has_passed))
        if is_due and not has_passed:
            self.overruns.append(f"{web.label} -> {api.label} at {started:.1f}, after {self._step}")
