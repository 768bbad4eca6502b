"""The steps that give a machine the wrong past or the wrong neighbours, and the recoveries."""

import re
from collections import defaultdict
from typing import NamedTuple

from proconsul.pki.agent_proofs import claims_of
from proconsul.util.defaults import AGENT_CERT_FILE
from tests.support.histories.ledger import Ledger
from tests.support.histories.operator import Operator
from tests.support.histories.preconditions import precondition
from tests.support.histories.recoveries import recover_quorum, recover_together, restore, roots_of
from tests.support.simulation.disks import DiskImage
from tests.support.simulation.machine import Machine
from tests.support.simulation.safety import require


class _Backup(NamedTuple):
    image: DiskImage
    primaries: frozenset[str]
    recoveries: int
    key_id: str
    datacenters: list[str]


class DiskSteps:
    def __init__(self, ledger: Ledger, operator: Operator) -> None:
        self._ledger = ledger
        self._operator = operator
        self._federation = ledger.federation
        self._backups: dict[Machine, list[_Backup]] = defaultdict(list)

    def save_disks(self, targets: set[str]) -> None:
        """Takes the images for `return_disk`. The runner calls it before every step."""
        ledger = self._ledger
        if len({roots_of(machine) for machine in ledger.machines if machine.units}) == 1:
            ledger.missed_rotation.clear()
        for machine in ledger.machines:
            if machine.units and targets & {machine.name, machine.datacenter}:
                recoveries = ledger.copies[machine.datacenter].recoveries
                key_id = claims_of((machine.data / AGENT_CERT_FILE).read_text()).key_id
                backup = _Backup(
                    machine.save_disk(),
                    frozenset(ledger.primaries),
                    recoveries,
                    key_id,
                    ledger.datacenters,
                )
                self._backups[machine].append(backup)

    def return_disk(self, target: str, age: str, method: str) -> None:
        """Reboots with the disk of `age` steps ago, or the first one. `method` is "block" or "file"."""
        ledger = self._ledger
        machines = [machine for machine in ledger.select(target) if self._backups[machine]]
        precondition(machines, "it has never had a disk")
        for machine in machines:
            backup = self._backups[machine][-1 - int(age) :][0]
            copies = ledger.copies[machine.datacenter]
            if machine.roles != list(backup.image.roles):
                ledger.changing[machine] = ",".join(machine.roles)
            *earlier_keys, _ = dict.fromkeys(row.key_id for row in self._backups[machine])
            ledger.replaced_disks.discard(machine)
            if backup.key_id in earlier_keys:
                ledger.replaced_disks.add(machine)
            witnesses = [machine] if machine.units else ledger.machines
            roots = {roots_of(other) for other in witnesses if other.units}
            machine.return_disk(backup.image, by_block=method == "block")
            if roots != {roots_of(machine)}:
                ledger.missed_rotation.add(machine)
            if words := machine.units.get("gateway"):  # The operator keeps the unit up to date.
                words[words.index("-wan-address") + 1] = f"{machine.public_address}:8443"
            for service in ledger.services.get(machine.datacenter, ()):
                file = machine.config / f"tokens/service-{service.name}"
                if service.machine is machine and file.exists():
                    service.token = file.read_text().strip()
            ledger.forget_copy(machine)
            copies.empty(machine)
            if machine.data.joinpath("raft").exists():
                ledger.primaries |= backup.primaries
                if machine.datacenter in ledger.primaries:
                    ledger.forgotten |= {*ledger.datacenters} - {*backup.datacenters}
                copies.roll_back(machine, by_block=method == "block")
                if backup.recoveries < copies.recoveries:
                    copies.supersede(machine)
            for expulsion in ledger.expulsions:
                expulsion.has_spread = False
            machine.power_on()

    def empty(self, name: str, extent: str) -> None:
        """One machine reboots without its Raft "state" or its whole "disk", even if its vote is needed."""
        (machine,) = self._ledger.select(name)
        self._ledger.erase(machine, whole_disk=extent == "disk")
        machine.power_on()

    def clone(self, name: str, method: str, *partition: str) -> None:
        """Starts a copy, which steps name as in "a2'". It may start isolated with other machines."""
        (machine,) = self._ledger.select(name)
        precondition(machine.units, "it has no disk")
        clone = machine.clone(by_block=method == "block")
        self._ledger.copies[machine.datacenter].add_clone(clone, machine)
        clone.power_on()
        if partition:
            self.isolate(f"{name}'", *partition)

    def isolate(self, *names: str) -> None:
        """Cuts these machines off from all others, in both directions."""
        inside = {machine for name in names for machine in self._ledger.select(name)}
        outside = set(self._federation.network.hosts.values()) - inside
        self._federation.cut(inside, outside)
        self._federation.cut(outside, inside)

    def swap(self, first: str, second: str) -> None:
        self._ledger.select(first)[0].swap_addresses(self._ledger.select(second)[0])

    def meet(self, name: str) -> None:
        """An unrelated cluster with the same names gets a machine's address, and each joins the other."""
        federation = self._federation
        (machine,) = self._ledger.select(name)
        stranger = Machine(federation, name, machine.datacenter, "server")
        result = stranger.set_up()
        assert result, result.output
        token = (stranger.config / "tokens/management").read_text().strip()
        federation.until(lambda: stranger.put("/v1/kv/stranger", token=token))
        (stranger.config / "first-start.hcl").unlink(missing_ok=True)
        stranger.swap_addresses(machine)
        federation.sleep(5)
        stranger.try_run(f"join {machine.address}", token=token)
        machine.try_run(f"join {stranger.address}")
        federation.sleep(10)
        keys = stranger.http("GET", "/v1/kv/?keys&consistent", token=token)
        require(keys and keys.json() == ["stranger"], f"the unrelated cluster has {keys.body}")
        require(len(stranger.get("/v1/agent/members", token)) == 1, "unrelated clusters merged")
        stranger.lose_disk()

    def power_on(self, target: str) -> None:
        for machine in self._ledger.select(target):
            machine.power_on()

    def elect(self, name: str) -> None:
        """Hands the leadership to this server."""
        (server,) = self._ledger.select(name)
        precondition(server.is_server and server.running, "it is no running server")
        peers = server.get("/v1/operator/raft/configuration")["Servers"]
        ids = [row["ID"] for row in peers if row["Node"] == name and row["Voter"] > row["Leader"]]
        precondition(ids, "it leads already, or has no vote")
        server.run(f"operator raft transfer-leader -id {ids[0]}")

    def wait(self) -> None:
        """Only lets the clients work."""

    def recover_token(self, datacenter: str) -> None:
        self._ledger.select(datacenter)
        result = self._federation.server(datacenter).as_root("acl recover")
        assert result, result.output

    def recover(self, name: str, method: str, age: str = "0") -> None:
        """The other servers lose power but keep their disks, and the operator recovers on this one.

        `method` is "peers" (peers.json), "command" (`operator raft recover`), "snapshot"
        (`setup -from-snapshot`), or "bootstrap" (a restore into an empty cluster). With "peers", an `age`
        other than 0 selects a second survivor, if another server has a log of the same generation.
        """
        ledger = self._ledger
        (server,) = ledger.select(name)
        datacenter = server.datacenter
        precondition(server.is_server and server.units, "it is no server")
        precondition(datacenter not in ledger.lost, "its datacenter is lost")
        precondition(server not in ledger.replaced_disks, "its key is revoked")
        needs_state = method in ("peers", "command")
        precondition(not (needs_state and server in ledger.copies[datacenter].emptied), "no state")
        for other in ledger.agents(datacenter):
            if other.is_server and other is not server:
                other.power_off()
        copies = ledger.copies[datacenter]
        unfit = {*copies.emptied, *copies.superseded}
        partners = [m for m in self._federation.servers(datacenter) if m.units and m not in unfit]
        if method == "peers" and int(age) and server in partners and len(partners) > 1:
            partners.remove(server)
            recover_together(ledger, [server, partners[int(age) % len(partners)]])
            return
        if needs_state:
            recover_quorum(ledger, server, by_command=method == "command")
            return
        ledger.lost[datacenter] = int(age)  # If this attempt fails, a repair makes the next one.
        if method == "snapshot":
            self._operator.recover(datacenter, server)
        else:
            self._restore_into_empty_cluster(server, int(age))

    def _restore_into_empty_cluster(self, server: Machine, age: int) -> None:
        ledger = self._ledger
        ledger.erase(server)
        ledger.copies[server.datacenter].recover_on(server)
        ledger.registers[server.datacenter].clear()
        ledger.keys[server.datacenter] = set()
        server.data.joinpath("bootstrap-once").touch()
        server.power_on()
        self._federation.until(lambda: server.get("/v1/status/leader"), 60)
        self._federation.sleep(5)
        secret = re.search(r"SecretID: +(\S+)", server.try_run("acl bootstrap", token="").output)
        restore(ledger, server, age, secret[1] if secret else None)
        del ledger.lost[server.datacenter]
