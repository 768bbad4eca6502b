"""The steps and the safety invariants of histories with branches (docs/design/branches.md).

dc3 is an honest branch, and dc4 a hostile one. After every step, the attacker sends an honest server forged
roles, rows, certificates and requests, with a management token. It dials servers and sidecars directly, so
that no gateway hides a fault. These checks get no second attempt:

- No such request is served, and no server's state has anything forged.
- No forged leaf passes a sidecar, and a service that squats on a name gets no call and no DNS lookup.
- Five seconds after a removal or a revocation in a working federation, sidecars refuse its leaves. No
  restore or new invitation undoes that.
- Neither the disks of a branch nor the traffic that it decrypts has a secret of another datacenter.
  A confined datacenter may keep those from before.
"""

import random
import re
from contextlib import suppress
from dataclasses import dataclass, field

from tests.support.histories.attacker import Attacker, damage, lay_bait
from tests.support.histories.generator import HOSTILE, History
from tests.support.histories.ledger import Expulsion, Ledger
from tests.support.histories.operator import Operator
from tests.support.histories.preconditions import precondition
from tests.support.histories.steps import Steps
from tests.support.simulation import intruder, secrets
from tests.support.simulation.forgery import Forger
from tests.support.simulation.machine import TIMED_OUT, Machine
from tests.support.simulation.replicas import server_of
from tests.support.simulation.safety import require
from tests.support.simulation.services import Service, SharedService
from tests.support.simulation.thief import ca_state
from tests.support.simulation.wiretap import Wiretap

END_S = 5
"""In a working federation, all sidecars refuse an expelled caller this long after the command."""
REPORTS = (
    "federation status",
    "federation status -matrix",
    "tls ca status",
    "machines list",
    "members -wan",
)


@dataclass
class _ExpelledCaller:
    expulsion: Expulsion
    leaves: list[str]
    refusing: set[Service] = field(default_factory=set)
    """The services that must refuse it from now on."""


class Branches:
    """Its steps precede those of `Steps` that have the same name."""

    def __init__(self, history: History, ledger: Ledger, operator: Operator) -> None:
        self._ledger = ledger
        self._operator = operator
        self._steps = Steps(ledger, operator)
        self._federation = ledger.federation
        self._rng = random.Random(history.seed)
        self._confined = {*history.declared("branch")}
        self._removed: set[str] = set()
        """These two include the commands that failed."""
        self._wiretaps = {name: Wiretap(self._federation, name) for name in self._confined}
        self._secrets: dict[bytes, tuple[str, set[str]]] = {}
        """The label of each, and the datacenters that may know it."""
        self._expelled: list[_ExpelledCaller] = []
        self._is_seized = HOSTILE in self._confined
        self._uninformed: set[str] = set()
        """The datacenters that `confine` has reported as unconfirmed, until they have heard of it."""
        self.attacker: Attacker

    def prepare(self) -> None:
        """Stores what all snapshots of the primary must have."""
        server = self._federation.server()
        token = server.put("/v1/acl/token", secrets.MANAGEMENT)["SecretID"]
        self.attacker = Attacker(self._federation, HOSTILE, token, self._rng.getrandbits(32))
        lay_bait(server)
        self.plant()

    # -- steps

    def plant(self) -> None:
        leader = self._federation.leader(self._federation.primary)
        self._remember(secrets.plant(leader), leader.datacenter)

    def confine(self, datacenter: str) -> None:
        """The datacenter may keep the secrets that it has seen, but must not get later ones."""
        federation = self._federation
        self._ledger.select(datacenter)
        precondition(datacenter not in federation.branches, "it is a branch")
        self.collect()
        self._confined.add(datacenter)
        with self._operator.routes.changing():
            report = federation.confine(datacenter)
        if datacenter == HOSTILE and (names := re.search(r"Not yet: (.*)", report)):
            self._uninformed = set(re.findall(r"(?:^|\), )([\w-]+) \(", names[1])) - {HOSTILE}
        self._ledger.rotations += 1
        federation.sleep(END_S)
        for _, holders in self._secrets.values():
            holders.add(datacenter)
        self._wiretaps[datacenter] = Wiretap(federation, datacenter)
        self._is_seized |= datacenter == HOSTILE
        self.plant()

    def remove(self, datacenter: str) -> None:
        """The leaves come from its own signers, so that no list of certificates can have them."""
        servers = filter(ca_state, self._ledger.select(datacenter))
        leaves = [leaf for server in servers for leaf in Forger(server).leaves(datacenter, "web")]
        self._removed.add(datacenter)
        self._steps.remove(datacenter)
        self._expelled.append(_ExpelledCaller(self._ledger.expulsions[-1], leaves))

    def revoke(self, name: str) -> None:
        """The machine first gets a caller, unless a fault prevents that."""
        (machine,) = self._ledger.select(name)
        leaves = []
        with suppress(AssertionError):
            assert machine.running
            if "web" not in machine.units:
                SharedService(machine, "web")
            token = (machine.config / "tokens/service-web").read_text().strip()
            leaf = machine.get("/v1/agent/connect/ca/leaf/web", token)
            leaves.append(leaf["CertPEM"] + leaf["PrivateKeyPEM"])
        self._steps.revoke(name)
        self._expelled.append(_ExpelledCaller(self._ledger.expulsions[-1], leaves))

    def squat(self) -> None:
        precondition(self._is_seized, "no branch is hostile")
        self._ledger.select(HOSTILE)
        self.attacker.register_bait()

    def lie(self, datacenter: str, kind: str = "", *arguments: str) -> None:
        """The branch gives false responses while the operator reads reports, and takes another step."""
        federation = self._federation
        precondition(self._is_seized, "no branch is hostile")
        machines = self._ledger.select(datacenter)
        for machine in machines:
            machine.tamper = intruder.Liar(self._rng, datacenter, federation.primary)
        try:
            for command in REPORTS:
                result = federation.server().try_run(command)
                require(result.status != TIMED_OUT, f"a lie makes `{command}` hang")
                require("Usage:" not in result.output, f"`{command}` is no command")
                require("\x1b" not in result.output, f"`{command}` prints a branch's escape codes")
            if kind:
                getattr(self._steps, kind)(*arguments)
        finally:
            for machine in machines:
                machine.tamper = None

    # -- invariants

    def attack(self, *, is_working: bool) -> None:
        """Runs after each step. `is_working` means that no fault could delay an expulsion."""
        self.collect()
        self._expelled_calls_end(is_working=is_working)
        if not self._is_seized:
            return
        self._note_informed(is_working=is_working)
        spared = self._uninformed
        sites = [site for site in self._honest_sites() if site[0].machine.datacenter not in spared]
        self.attacker.attack(self._informed_servers(), [api for _, api in sites])
        for web, _ in self._rng.sample(sites, min(1, len(sites))):
            self.attacker.attracts_nothing(web)
        self.nothing_has_changed()

    def nothing_has_changed(self) -> None:
        for server in self._informed_servers() if self._is_seized else ():
            found = list(damage(server, HOSTILE, removed=self._removed, branches=self._confined))
            require(not found, f"{server} has accepted forgeries: {', '.join(found)}")

    def no_secret_has_leaked(self) -> None:
        for datacenter, wiretap in self._wiretaps.items():
            foreign = {
                label: secret
                for secret, (label, holders) in self._secrets.items()
                if datacenter not in holders
            }
            found = wiretap.find(foreign)
            require(not found, f"{datacenter} has learned secrets: {found}")

    def collect(self) -> None:
        """Notes all present secrets. One that a branch shares with a full member is the full member's."""
        for machine in sorted(self._ledger.machines, key=lambda m: m.datacenter in self._confined):
            self._remember(secrets.held_by(machine), machine.datacenter)
        self.attacker.copy_keys()

    def _remember(self, found: dict[str, bytes], owner: str) -> None:
        for label, secret in found.items():
            self._secrets.setdefault(secret, (f"{label} at {self._federation.now:.0f}", {owner}))

    def _note_informed(self, *, is_working: bool) -> None:
        """In a working federation, no datacenter has an excuse."""
        informed = self._uninformed & {
            server.datacenter
            for server in self._honest_servers()
            if is_working or server_of(server).context.membership.roles.is_branch(HOSTILE)
        }
        if informed:
            self._federation.sleep(END_S)
            self._uninformed -= informed

    def _expelled_calls_end(self, *, is_working: bool) -> None:
        called = [api for _, api in self._honest_sites()]
        if is_working and any(not caller.refusing for caller in self._expelled):
            self._federation.sleep(END_S)
        for caller in self._expelled:
            if not caller.expulsion.witnesses:
                caller.refusing.clear()
            elif is_working:
                caller.refusing.update(called)
            for api in (api for api in called if api in caller.refusing):
                has_passed = intruder.calls(api, caller.leaves)
                require(not has_passed, f"after `{caller.expulsion.command}`, it calls {api.label}")
                self.attacker.counts.update(expelled=len(caller.leaves))

    def _honest_servers(self) -> list[Machine]:
        return [m for m in self._ledger.machines if m.datacenter != HOSTILE and ca_state(m)]

    def _informed_servers(self) -> list[Machine]:
        return [m for m in self._honest_servers() if m.datacenter not in self._uninformed]

    def _honest_sites(self) -> list[tuple[Service, Service]]:
        ledger = self._ledger
        return [
            (web, api)
            for name, (web, api) in ledger.services.items()
            if name != HOSTILE and web.machine in ledger.machines and web.machine.running
        ]
