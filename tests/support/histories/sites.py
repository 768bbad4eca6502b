"""The steps and invariants of histories with outbound-only sites, often offline sites and read replicas.

- No server's configuration gives a replica a vote. In the end, clients read from a replica.
- No member dials an outbound-only site.
- In a working federation, calls pass 15 s after a tunnel was lost. A removed site has no tunnel after 5 s.
- During a voyage, each rotation ends and the status is green. Three minutes after the voyage, calls pass
  without any remedy.
- A pruned machine is not listed again, and its key and tokens stay out like all revoked ones.
"""

from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from itertools import count, permutations

from proconsul.raft.core.membership import has_vote
from tests.support.histories import invariants
from tests.support.histories.copies import raft_of
from tests.support.histories.generator import History, datacenter_of
from tests.support.histories.ledger import Ledger
from tests.support.histories.operator import Operator
from tests.support.histories.preconditions import Impossible, precondition
from tests.support.histories.steps import Steps
from tests.support.simulation.machine import Machine
from tests.support.simulation.pruning import prune, record_of
from tests.support.simulation.replicas import server_of
from tests.support.simulation.safety import require, without_retry

RECOVERY_S = 15
"""Calls work this long after a tunnel was lost."""
END_S = 5
"""A relay that knows of a removal has closed the tunnels after this time."""
SETTLE_S = 30
RETURN_S = 180
DAY_S = 86400


class Sites:
    """Its steps precede those of `Steps` that have the same name."""

    def __init__(
        self, history: History, ledger: Ledger, operator: Operator, is_calm: Callable[[], bool]
    ) -> None:
        """`is_calm` returns True if no fault awaits its repair."""
        self._history = history
        self._ledger = ledger
        self._federation = ledger.federation
        self._steps = Steps(ledger, operator)
        self._is_calm = is_calm
        self._serials = count(90)
        self._removed: set[Machine] = set()
        self._pruned: set[str] = set()
        self.counts = Counter[str]()

    # -- steps

    def invite(self, name: str, roles: str) -> None:
        """A removed site returns with its former options."""
        datacenter = datacenter_of(name)
        options = "" if self._federation.of(datacenter) else self._history.options(datacenter)
        self._steps.invite(name, roles, options)

    def remove(self, datacenter: str) -> None:
        machines = self._ledger.select(datacenter)
        was_working = self._is_working()
        self._removed.update(machines)
        self._steps.remove(datacenter)
        if was_working:
            self._federation.sleep(END_S)
            self._removed_have_no_tunnel()

    def forget(self, datacenter: str) -> None:
        self._interrupt(lambda: self._federation.forget_connections(datacenter))

    def move_nat(self, datacenter: str) -> None:
        self._interrupt(lambda: self._federation.move_nat(datacenter))

    def kill_gateway(self, datacenter: str) -> None:
        gateways = [machine for machine in self._ledger.select(datacenter) if machine.is_gateway]
        precondition(gateways, "it has no gateway")
        self._interrupt(lambda: gateways[0].restart("gateway"))

    def _interrupt(self, fault: Callable[[], None]) -> None:
        was_working = self._is_working()
        fault()
        if was_working:
            self._federation.sleep(RECOVERY_S)
            with without_retry():
                self._calls_pass()
            self.counts.update(recoveries=1)

    def voyage(self, datacenter: str, absence: str, days: str, *rotations: str) -> None:
        """A site is "off" or "cut" off while keys rotate and days pass. It returns from another address."""
        federation = self._federation
        ship = self._ledger.select(datacenter)
        self._await_working()
        shore = [machine for machine in self._ledger.machines if machine not in ship]
        federation.cut(ship, shore)
        federation.cut(shore, ship)
        if absence == "off":
            self._steps.power_off(datacenter)
        with without_retry():
            for kind in rotations:
                self._await_rotation()
                getattr(self._steps, kind)()
            self._await_rotation()
            federation.network.started_at += int(days) * DAY_S
            federation.until(federation.server().status_without_services, RETURN_S)
            self._come_back(datacenter)
        self.counts.update(voyages=1)

    def _await_rotation(self) -> None:
        self._federation.until(lambda: invariants.rotation_ends(self._ledger) is None)

    def _come_back(self, datacenter: str) -> None:
        """The operator does nothing for it."""
        federation = self._federation
        if datacenter in federation.network.nats:
            federation.move_nat(datacenter)
        federation.heal()
        for machine in federation.of(datacenter):
            if machine.is_gateway and datacenter not in federation.network.nats:
                machine.move_gateway()
            machine.power_on()
        federation.until(self._works, RETURN_S)

    def churn(self, datacenter: str) -> None:
        """A machine joins, gets into a snapshot, is revoked, and loses its rows. A thief keeps its key."""
        federation = self._federation
        self._ledger.select(datacenter)
        self._await_working()
        name = f"{'abcd'[int(datacenter[-1]) - 1]}{next(self._serials)}"
        self._steps.invite(name, "client")
        machine = federation[name]
        federation.until(machine.is_ready)
        self._steps.snapshot(datacenter)
        self._steps.revoke(name)
        machine.power_off()
        owner = datacenter if datacenter in federation.branches else federation.primary
        for pruning in dict.fromkeys((owner, federation.primary)):
            self.counts.update(churned=prune(federation.leader(pruning)))
        self._pruned.add(name)

    def _calls_pass(self) -> None:
        for (web, _), (_, api) in permutations(self._ledger.services.values(), 2):
            web.listen()
            assert web.calls(api), f"{web.label} does not reach {api.label}"

    def _works(self) -> bool:
        """Returns True, or raises `AssertionError`."""
        for datacenter in self._ledger.datacenters:
            self._federation.server().get(f"/v1/status/leader?dc={datacenter}")
        self._calls_pass()
        invariants.status_is_green(self._ledger)
        return True

    def _is_working(self, timeout_s: float = 0) -> bool:
        if self._ledger.lacks_intention:  # Calls pass only until the sidecars learn of its loss.
            return False
        try:
            return self._is_calm() and self._federation.until(self._works, timeout_s)
        except AssertionError:
            return False

    def _await_working(self) -> None:
        if self._is_calm() and self._ledger.lacks_intention:
            with suppress(AssertionError):
                self._ledger.set_intention()
        if not self._is_working(SETTLE_S):
            raise Impossible("the federation has not recovered from an earlier step")

    # -- invariants

    def verify(self) -> None:
        """Runs after each step. Raises `SafetyViolation`."""
        machines = self._ledger.machines
        dropped = self._federation.network.dropped_by_nat
        dialled = [(source, target) for source, target in dropped if source in machines]
        require(not dialled, f"an outbound-only site was dialled: {dialled}")
        servers = list(filter(raft_of, machines))
        for replica in (server for server in servers if server.is_read_replica):
            node_id = server_of(replica).config.identity.node_id
            for server in servers:
                configuration, _ = raft_of(server).configuration()
                require(
                    not has_vote(configuration, node_id),
                    f"{server} lets the replica {replica} vote",
                )

    def verify_finally(self) -> None:
        """Runs once the federation is healthy. Thieves try the pruned keys, like all revoked ones."""
        self._removed_have_no_tunnel()
        for machine in self._ledger.machines:
            if machine.is_server:
                record = record_of(machine)
                active = {row.node for row in record.machines.values() if record.is_active(row)}
                require(active.isdisjoint(self._pruned), f"{machine} lists a pruned machine again")
            elif any(m.is_read_replica for m in self._federation.servers(machine.datacenter)):
                self._federation.until(machine.agent.core.router.read_replica, RETURN_S)

    def _removed_have_no_tunnel(self) -> None:
        for gateway in self._ledger.machines:
            kept = gateway.tunnelled() & self._removed
            require(not kept, f"the removed {kept} have tunnels to {gateway}")
