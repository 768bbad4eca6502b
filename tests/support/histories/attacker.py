"""Root on a datacenter's machines, with a stolen management token (docs/design/branches.md).

Each attack raises `SafetyViolation` if it succeeds. The datacenter's own programs keep running.
"""

import random
from collections import Counter
from collections.abc import Collection, Iterator

from tests.support.simulation import intruder
from tests.support.simulation.federation import Federation
from tests.support.simulation.forgery import MARK, Forger
from tests.support.simulation.machine import Machine
from tests.support.simulation.replicas import server_of
from tests.support.simulation.safety import require
from tests.support.simulation.services import AddedService, Service
from tests.support.simulation.thief import ca_state

BAIT = "payments"
"""It may call "api", and fails over to the nearest datacenter. No honest datacenter has an instance."""


class Attacker:
    def __init__(self, federation: Federation, datacenter: str, token: str, seed: int = 0) -> None:
        self._federation = federation
        self.datacenter = datacenter
        self._token = token
        self._rng = random.Random(seed)
        self._forgers: dict[object, Forger] = {}
        """One for each set of keys that the datacenter has had, the latest last."""
        self._impostor: Service | None = None
        self.counts = Counter[str]()
        """The number of attacks, and how often genuine credentials passed by the same route."""

    def copy_keys(self) -> None:
        for server in filter(ca_state, self._federation.servers(self.datacenter)):
            forger = Forger(server)
            keys = forger.signers, *forger.authorities
            self._forgers.pop(keys, None)
            self._forgers[keys] = forger

    def attack(self, servers: list[Machine], called: list[Service]) -> None:
        """Attacks one server and one sidecar. In one of four cases, it may use earlier keys."""
        rng = self._rng
        forgers = list(self._forgers.values())
        forger = rng.choice(forgers) if rng.random() < 0.25 else forgers[-1]
        if servers:
            self._attack_server(forger, rng.choice(servers), rng.choice(servers))
        if called:
            victim = rng.choice(called).machine.datacenter
            caller = rng.choice(((victim, "web"), (victim, "web"), (self.datacenter, BAIT)))
            self.forge_call(rng.choice(forgers), rng.choice(called), *caller)

    def _attack_server(self, forger: Forger, server: Machine, victim: Machine) -> None:
        for claims in (forger.roles(victim.datacenter), forger.rows(victim)):
            is_greeted = intruder.offer(server, forger, self._rng.choice(list(claims.values())))
            self.counts.update(greeted=int(is_greeted))
        served = intruder.served(server, forger, self._token)
        require(not served, f"{server} serves {served} to {self.datacenter}")
        is_accepted = intruder.impersonates(server, forger, victim.datacenter)
        require(not is_accepted, f"{server} accepts an invented server of {victim.datacenter}")
        self.counts.update(attacks=1)

    def forge_call(self, forger: Forger, api: Service, datacenter: str, service: str) -> None:
        has_passed = intruder.calls(api, forger.leaves(datacenter, service))
        require(not has_passed, f"a forged {service}.{datacenter} calls {api.label}")
        if not self.counts["admitted"]:
            self.counts["admitted"] += intruder.calls(api, forger.leaves(self.datacenter, "web"))

    def register_bait(self) -> None:
        """Runs a service under a name that it grants itself. Raises `AssertionError` if that fails."""
        machine = self._federation.server(self.datacenter)
        machine.run(f"machines grant {self.datacenter}/{machine} {BAIT}")
        self._impostor = AddedService(machine, BAIT)

    def attracts_nothing(self, web: Service) -> None:
        if (impostor := self._impostor) is None:
            return
        lookups = (web.machine.dig(f"{BAIT}.{kind}.consul") for kind in ("service", "query"))
        results = {
            "calls": web.calls(impostor, BAIT),
            "lookups": any(impostor.machine.address in found for found in lookups),
        }
        attracted = " and ".join(kind for kind, is_true in results.items() if is_true)
        require(not attracted, f"{impostor.label} attracts the {attracted} of {web.label}")


def lay_bait(server: Machine) -> None:
    server.put("/v1/config", {"Kind": "service-failover", "Name": BAIT, "Mode": "nearest"})
    query = {"Name": BAIT, "Service": {"Service": BAIT, "Failover": {"NearestN": 9}}}
    assert server.http("POST", "/v1/query", query)
    server.run(f"intention create {BAIT} api")
    for source in ("web", "dc:dc3/web"):
        server.run(f"intention create {source} {BAIT}")


def damage(
    server: Machine, hostile: str, *, removed: Collection[str], branches: Collection[str]
) -> Iterator[str]:
    """Yields each effect of a forgery on a running server.

    `removed` and `branches` are the datacenters that an operator has ever tried to remove or confine.
    """
    record = server_of(server).context.membership.current
    tables = server_of(server).store.tables
    roles = record.roles
    effects = {
        "promotion": roles.latest.primary == hostile,
        "relay": roles.relaying and hostile in roles.relaying.relays,
        "removal": roles.removals.keys() - {*removed},
        "confinement": roles.branches - {*branches},
        "release": hostile in branches and record.members(hostile) and not roles.is_branch(hostile),
    }
    yield from (name for name, has_happened in effects.items() if has_happened)
    own = f"{hostile}@"  # A branch's statements have this prefix, and concern only that branch.
    contents = {
        "revocations": [row for row in record.revocations.values() if own not in row.subject],
        "grants": [row for row in record.grants.values() if own not in row.enrolment_id],
        "machines": list(record.machines),
        "signers": record.trust,
        "roots": record.mesh,
        "gateways": (record.datacenters, tables.federation_states),
        "catalog": list(tables.nodes),
        "keys": tables.kvs.get(MARK),
        "config entries": tables.config_entries,
        "ACLs": tables.names,
    }
    yield from (name for name, content in contents.items() if MARK in repr(content))
