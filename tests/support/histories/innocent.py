"""The steps and invariants of histories in which nobody makes a mistake, and so nobody applies a remedy.

The operator only sets up the machines that replace others, with their services.

Faults accumulate until a `calm`, and calls have no budget meanwhile. Three minutes after it, all calls
pass, every server has its vote and all acknowledged writes, and no status has an error. The roots of both
CAs never change, and no loss is excused.

A step waits for a `calm` if it would give a second server of a datacenter a new disk, or change the last
address by which machines or datacenters can find each other.
"""

import logging
from collections import Counter
from contextlib import suppress
from itertools import count

from proconsul.domain.enrolment.agent_ca import AGENT_CA
from tests.support.histories import invariants
from tests.support.histories.copies import raft_of
from tests.support.histories.ledger import Ledger
from tests.support.histories.optional import OptionalFeatures
from tests.support.histories.preconditions import precondition
from tests.support.simulation.machine import Machine
from tests.support.simulation.replicas import server_of
from tests.support.simulation.safety import require, without_retry
from tests.support.simulation.services import SharedService

log = logging.getLogger("proconsul.simulation")

HEALING_S = 180
"""Everything works this long after the faults have ended."""
FAILED_S = 40
"""Gossip has declared a silent machine as failed after this time."""
DAY_S = 86400


def authorities_of(server: Machine) -> set[str]:
    """Returns the roots of both CAs, the keys of the mesh's roots, and the keys that sign for agents."""
    store = server_of(server).store
    agents = store.metadata.get(AGENT_CA).value
    return {
        *(root.id for root in store.connect.roots().value),
        *(row.private_key for row in store.connect.signing_states() if not row.is_delegated),
        *(root.key_id for root in (agents.trust.roots if agents else ())),
        *(signer.key for signer in (agents.signers if agents else ())),
    }


class InnocentEvents:
    """Create it in a working federation. Faults accumulate until `calm`."""

    def __init__(self, ledger: Ledger, optional: OptionalFeatures) -> None:
        self._ledger = ledger
        self._federation = ledger.federation
        self._optional = optional
        self._authorities = self._present_authorities()
        self._serials = count(90)
        self._successors: dict[str, str] = {}
        """The present name of a machine, by the name that steps use."""
        self._moved: set[Machine] = set()
        """The machines with a new address, since the last `calm`."""
        self._new_disks: set[Machine] = set()
        self._moved_gateways: set[str] = set()
        self.counts = Counter[str]()

    def _select(self, target: str) -> list[Machine]:
        return self._ledger.select(self._successors.get(target, target))

    # -- power, clocks, pauses and disks

    def power_off(self, target: str) -> None:
        for machine in self._select(target):
            machine.power_off()

    def reboot(self, target: str) -> None:
        for machine in self._select(target):
            machine.power_off()
            machine.power_on()

    def set_clock(self, target: str, hours: str) -> None:
        """`hours` is the error of the clock, or "epoch" for the first seconds of 1970."""
        for machine in self._select(target):
            machine.clock_offset_s = 0.0
            machine.clock_offset_s = 5 - machine.wall() if hours == "epoch" else int(hours) * 3600.0

    def boot_at(self, target: str, hours: str) -> None:
        self.set_clock(target, hours)
        self.reboot(target)

    def pause(self, target: str) -> None:
        for machine in self._select(target):
            machine.pause()

    def fill_disk(self, target: str) -> None:
        for machine in self._select(target):
            machine.is_disk_full = True

    def boot_full(self, target: str) -> None:
        self.fill_disk(target)
        self.reboot(target)

    def absence(self, target: str, days: str) -> None:
        """Machines are off until certificates have expired, and gossip has forgotten them."""
        self.power_off(target)
        self._federation.sleep(FAILED_S)
        self._federation.network.kernel.skip(int(days) * DAY_S)
        self._federation.sleep(20)
        self.reboot(target)

    # -- addresses

    def boot_unplugged(self, target: str) -> None:
        """Machines get their addresses only at the next `calm`."""
        for machine in self._select(target):
            machine.has_address = False
        self.reboot(target)

    def move(self, name: str) -> None:
        (machine,) = self._select(name)
        self._keep_an_address(machine)
        machine.move()

    def renumber(self, name: str) -> None:
        """The address changes while the machine runs."""
        (machine,) = self._select(name)
        self._keep_an_address(machine)
        machine.change_address()

    def swap(self, first: str, second: str) -> None:
        machine, other = *self._select(first), *self._select(second)
        self._keep_an_address(machine, other)
        machine.swap_addresses(other)

    def move_gateway(self, datacenter: str) -> None:
        """The public address changes, which for an outbound-only site is that of its NAT."""
        if datacenter in self._federation.network.nats:
            self._federation.move_nat(datacenter)
            return
        is_only_dialled = self._federation.network.nats or self._federation.peers
        precondition(
            not (is_only_dialled and datacenter == self._federation.primary),
            "nothing could report the address to a peer or an outbound-only site",
        )
        if self._moved_gateways - {datacenter}:
            self.calm()
        self._moved_gateways.add(datacenter)
        for machine in self._select(datacenter):
            if machine.is_gateway:
                machine.move_gateway()

    def _keep_an_address(self, *moving: Machine) -> None:
        """Waits for `calm` if no machine of the datacenter would be where the others last saw it."""
        machines = set(self._federation.of(moving[0].datacenter))
        if len(machines) > 1 and machines & self._moved and machines <= {*self._moved, *moving}:
            self.calm()
        self._moved.update(moving)

    # -- other hardware

    def move_disk(self, name: str) -> None:
        """The files are copied to a machine with another address, while the agent is stopped."""
        (machine,) = self._select(name)
        self._keep_a_quorum(machine)
        machine.return_disk(machine.save_disk(), by_block=False)
        machine.change_address()
        machine.power_on()

    def replace(self, name: str, manner: str) -> None:
        """A machine "dies" and its successor takes its name, or it "leaves" and that has a new name."""
        federation = self._federation
        (old,) = self._select(name)
        if manner == "leaves":
            self.calm()
        self._keep_a_quorum(old)
        if manner == "leaves":
            old.run("leave")
            del federation.machines[old.name]
            self._successors[name] = f"{name[0]}{next(self._serials)}"
        old.lose_disk()
        roles = "replica" if old.is_read_replica else ",".join(old.roles)
        new = federation.machine(old.datacenter, self._successors.get(name, name), roles)
        if old.is_gateway:  # The router forwards the same public address to it.
            del federation.network.hosts[new.public_address]
            new.public_address = old.public_address
            federation.network.hosts[new.public_address] = new
        self._moved.add(new)
        self._new_disks.add(new)
        federation.sleep(15)
        with suppress(AssertionError):  # `calm` tries again.
            self._enrol(new)

    def _keep_a_quorum(self, machine: Machine) -> None:
        """Waits for `calm` if another server of the datacenter may not have its vote back yet."""
        others = set(self._federation.servers(machine.datacenter)) - {machine}
        if not machine.units or (machine.is_server and others & self._new_disks):
            self.calm()
        self._keep_an_address(machine)
        self._new_disks.add(machine)

    def _enrol(self, machine: Machine) -> None:
        invitation = self._federation.invite(machine.datacenter, f"-role {','.join(machine.roles)}")
        result = machine.set_up(f"-join {invitation}")
        assert result, result.output
        self.counts.update(replaced=1)

    def _finish_replacements(self) -> None:
        ledger = self._ledger
        for machine in ledger.machines:
            if not machine.units:
                self._enrol(machine)
        for datacenter, services in ledger.services.items():
            if services[0].machine not in ledger.machines:
                host = self._federation.of(datacenter)[-1]
                web, api = (SharedService(host, old.name, old.upstreams) for old in services)
                ledger.services[datacenter] = web, api
        if "edge" in self._federation.options:
            self._optional.start_edge()

    # -- invariants

    def calm(self) -> None:
        """Ends all faults. Raises `SafetyViolation` unless everything then heals by itself."""
        for machine in self._ledger.machines:
            machine.is_disk_full = False
            machine.clock_offset_s = 0.0
            machine.has_address = True
            machine.resume()
            if not machine.is_on:  # An agent that has exited for good stays down.
                machine.power_on()
        started = self._federation.now
        self._federation.sleep(5)
        with without_retry():
            self._federation.until(self._works, HEALING_S)
        self.counts |= Counter(healing_s=round(self._federation.now - started))
        require(self._present_authorities() == self._authorities, "a root or its key has changed")
        self._moved.clear()
        self._new_disks.clear()
        self._moved_gateways.clear()

    def _works(self) -> bool:
        """Returns True, or raises `AssertionError`."""
        ledger = self._ledger
        for services in ledger.services.values():
            for service in services:
                service.listen()
        try:
            self._finish_replacements()
            invariants.machines_work(ledger)
            invariants.writes_survive(ledger)
            self._optional.shared_keys.copies_agree()
            invariants.all_calls_follow(ledger, "allow")
            invariants.status_is_green(ledger)
        except AssertionError as problem:
            log.info("not healthy yet: %s", problem)
            raise
        return True

    def _present_authorities(self) -> dict[str, set[str]]:
        leader = self._federation.leader
        return {name: authorities_of(leader(name)) for name in self._ledger.datacenters}

    def verify(self) -> None:
        """Runs after each step. Raises `SafetyViolation`."""
        for server in filter(raft_of, self._ledger.machines):
            is_known = authorities_of(server) <= self._authorities[server.datacenter]
            require(is_known, f"{server} has a new root or key")
        for name, copies in self._ledger.copies.items():
            require(not copies.excuses, f"{name} may have lost writes: {copies.excuses}")
