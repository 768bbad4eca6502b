"""The steps of a history. A refusal raises `AssertionError`, and an unmet precondition `Impossible`."""

from contextlib import nullcontext, suppress

from proconsul.pki.agent_ca import new_key
from tests.support.histories.generator import datacenter_of
from tests.support.histories.ledger import Expulsion, Ledger
from tests.support.histories.operator import Operator
from tests.support.histories.preconditions import precondition
from tests.support.histories.recoveries import restore
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import AddedService
from tests.support.simulation.thief import Thief


class Steps:
    def __init__(self, ledger: Ledger, operator: Operator) -> None:
        self._ledger = ledger
        self._operator = operator
        self._federation = ledger.federation

    # -- operations

    def invite(self, name: str, roles: str, spoke: str = "") -> None:
        """Adds a machine, or brings a removed datacenter back. A repair finishes an interrupted setup."""
        federation = self._federation
        datacenter = datacenter_of(name)
        if not federation.of(datacenter):
            self._operator.finish_expulsions(datacenter)
            roles = "server,gateway"
            spoke = spoke or "-branch" * (datacenter in federation.branches)
        with self._operator.routes.changing() if spoke else nullcontext():
            invitation = federation.invite(
                datacenter,
                f"{spoke} -role " + roles.replace("replica", "server").replace(",", " -role "),
            )
        if spoke:
            federation.spokes.add(datacenter)
        self._operator.enrol(federation.machine(datacenter, name, roles), invitation)

    def revoke(self, name: str) -> None:
        (machine,) = self._ledger.select(name)
        datacenter = machine.datacenter
        precondition(machine.units, "it has no key")
        precondition(
            not machine.is_server or self._operator.can_spare(machine), "its vote is needed"
        )
        self._ledger.copies[datacenter].supersede(machine)
        self._expel(self._operator.revocation(machine), datacenter, [machine], [])

    def remove(self, datacenter: str) -> None:
        ledger = self._ledger
        machines = self._ledger.select(datacenter)
        precondition(datacenter != self._federation.primary, "it is the primary")
        callers = list(ledger.services.pop(datacenter, ())[:1])
        ledger.expulsions = [e for e in ledger.expulsions if e.datacenter != datacenter]
        self._expel(f"federation remove {datacenter}", datacenter, machines, callers)

    def _expel(self, command: str, datacenter: str, machines: list[Machine], callers: list) -> None:
        thieves = [Thief(machine) for machine in machines if machine.units]
        for thief in thieves[:1]:
            thief.invent(self._federation.primary, f"not-{thief.victim}")
            with suppress(AssertionError):
                list(thief.attack(self._federation.server()))  # It uses the time that it has left.
        for machine in machines:
            del self._federation.machines[machine.name]
            self._ledger.forget_copy(machine)
        expulsion = Expulsion(command, datacenter, thieves, callers)
        self._ledger.expulsions.append(expulsion)
        if expulsion.is_removal:
            self._ledger.keys.pop(datacenter, None)
            self._ledger.lost.pop(datacenter, None)
            self._ledger.registers[datacenter].clear()
            self._ledger.copies[datacenter].dissolve()
        self._operator.expel(expulsion)

    def change_roles(self, name: str, roles: str) -> None:
        (machine,) = self._ledger.select(name)
        precondition(machine.running, "it is off")
        precondition(",".join(machine.roles) != roles, "it has these roles")
        self._operator.change_roles(machine, roles)

    def replace(self, name: str) -> None:
        """A machine dies, and one with another address gets its name. The old one returns at the repair."""
        (old,) = self._ledger.select(name)
        ledger = self._ledger
        federation = self._federation
        datacenter = old.datacenter
        precondition(old.units, "it has no key")
        precondition(datacenter not in ledger.lost, "its datacenter is lost")
        is_only = federation.servers(datacenter) == [old] and datacenter not in ledger.primaries
        precondition(
            is_only or not old.is_server or self._operator.can_spare(old), "its vote is needed"
        )
        old.power_off()
        ledger.forget_copy(old)
        ledger.copies[datacenter].supersede(old)
        new = federation.machine(datacenter, name, ",".join(old.roles))
        if is_only:
            ledger.keys[datacenter] = set()
            ledger.registers[datacenter].clear()
            ledger.copies[datacenter].recover_on(new)
            ledger.starting_empty.add(new)
        federation.sleep(20)
        try:
            self._operator.enrol(new)
        except AssertionError:
            old.lose_disk()  # A repair enrols the new one, which the old one's return would prevent.
            raise

    def withdraw(self, name: str) -> None:
        """Adds a service, saves a snapshot that has its token, and withdraws its name."""
        (machine,) = self._ledger.select(name)
        ledger = self._ledger
        primary = self._federation.primary
        service = AddedService(machine, f"job{len(ledger.withdrawn)}")
        ledger.withdrawn[service] = set()
        self.snapshot(primary)
        self._federation.server().run(
            f"machines withdraw {machine.datacenter}/{name} {service.name}"
        )
        ledger.withdrawn[service] = {self._federation.leader(primary)}

    def relays(self, *datacenters: str) -> None:
        self._operator.routes.set_relays(*datacenters)

    def spoke(self, datacenter: str) -> None:
        self._operator.routes.set_spoke(datacenter, is_spoke=True)

    def no_spoke(self, datacenter: str) -> None:
        self._operator.routes.set_spoke(datacenter, is_spoke=False)

    def rotate_gossip(self) -> None:
        self._federation.server().run("keyring -rotate")

    def rotate(self) -> None:
        self._federation.server().run("tls ca rotate -detach")
        self._ledger.rotations += 1

    def rotate_mesh(self) -> None:
        server = self._federation.server()
        path = "/v1/connect/ca/configuration"
        config = server.get(path)["Config"] | {"PrivateKey": new_key(), "RootCert": ""}
        server.put(path, {"Provider": "consul", "Config": config})

    def promote(self, datacenter: str) -> None:
        self._ledger.select(datacenter)
        self._federation.server(datacenter)
        self._ledger.primaries.add(datacenter)
        self._federation.promote(datacenter)
        self.snapshot(datacenter)  # as the guide says

    def force(self, datacenter: str, accident: str) -> None:
        """The primary loses power or is cut off in both directions, and a secondary takes over."""
        federation = self._federation
        federation.server(datacenter)
        precondition(datacenter != federation.primary, "it is the primary")
        if accident == "off":
            self.power_off(federation.primary)
        else:
            for other in self._ledger.datacenters[1:]:
                self.cut(federation.primary, other)
                self.cut(other, federation.primary)
        self._ledger.primaries.add(datacenter)
        self._ledger.policies = set()
        federation.promote(datacenter, force=True)
        self.snapshot(datacenter)

    def snapshot(self, datacenter: str) -> None:
        precondition(datacenter not in self._ledger.lost, "it has no data")
        self._ledger.save(datacenter)

    def restore(self, datacenter: str, age: str) -> None:
        self._ledger.select(datacenter)
        restore(self._ledger, self._federation.server(datacenter), int(age))

    def repair(self) -> None:
        self._operator.end_faults()
        problems = self._operator.rebuild()
        assert not problems, problems[0]

    # -- accidents

    def power_off(self, target: str) -> None:
        for machine in self._ledger.select(target):
            machine.power_off()

    def lose_state(self, target: str, age: str) -> None:
        """Servers lose Raft's directory. `age` selects the snapshot, if one is needed."""
        for machine in self._ledger.select(target):
            self._lose_vote(machine, int(age))
            self._ledger.erase(machine)

    def lose_disk(self, target: str, age: str) -> None:
        """Of a whole datacenter, only the servers lose their disks. The other machines lose power."""
        for machine in self._ledger.select(target):
            self._lose_vote(machine, int(age))
            machine.power_off()
            if machine.is_server or machine.name == target:
                self._ledger.erase(machine, whole_disk=True)

    def _lose_vote(self, machine: Machine, age: int) -> None:
        """An accident that costs the quorum hits all servers. The step `empty` spares the others."""
        if machine.is_server and machine.units and not self._operator.can_spare(machine):
            self._ledger.lost[machine.datacenter] = age
            for server in self._federation.servers(machine.datacenter):
                self._ledger.erase(server)

    def fill_disk(self, target: str) -> None:
        for machine in self._ledger.select(target):
            machine.is_disk_full = True

    def cut(self, source: str, target: str) -> None:
        self._federation.cut(self._ledger.select(source), self._ledger.select(target))

    def cut_link(self, source: str, target: str, directions: str, duration: str) -> None:
        links = [(source, target), (target, source)][: 1 + (directions == "both")]
        self._federation.broken_links.update(links)
        if duration == "lasting":
            self._operator.routes.lasting.update(links)

    def move_gateway(self, datacenter: str) -> None:
        for machine in self._ledger.select(datacenter):
            if machine.is_gateway:
                machine.move_gateway()
                self._operator.has_moved = True

    def move(self, name: str) -> None:
        self._ledger.select(name)[0].move()

    def jump(self, target: str, hours: str) -> None:
        for machine in self._ledger.select(target):
            machine.clock_offset_s = int(hours) * 3600.0
