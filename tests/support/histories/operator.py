"""What an operator does after accidents: the runbooks, and the remedies that `federation status` names.

The operator knows which machines lost their disks and which commands failed. Anything else that is wrong
has to heal by itself, or to appear in the status.
"""

import re
import shlex
from collections.abc import Callable, Iterator
from contextlib import nullcontext, suppress
from functools import partial
from itertools import count
from typing import Any

from proconsul.domain.federation.remedies import (
    GIVEN_UP,
    GONE,
    NO_HELP,
    NO_PORT,
    OLD_DISKS,
    SERVERS_MOVED,
    STILL_STRANDED,
    UNHEARD,
)
from proconsul.host.texts import AGENT_FILE
from tests.support.histories.attacker import BAIT
from tests.support.histories.ledger import Expulsion, Ledger, Snapshot
from tests.support.histories.recoveries import diagnose, is_stranded, readmit, regain_quorum
from tests.support.histories.registers import values_in
from tests.support.histories.routes import Routes
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import Service

UNCONFIRMED = 2
"""The exit status of a revocation that is committed, but has not reached every datacenter."""


class Operator:
    def __init__(self, ledger: Ledger, service: Callable[..., Service]) -> None:
        self._service = service
        self._ledger = ledger
        self._federation = ledger.federation
        self.routes = Routes(ledger)
        self._serials = count(1)
        self._rebuilt: set[str] = set()
        self.unheard: set[str] = set()
        """The rebuilt datacenters, until the status has been green."""
        self._outdated: dict[str, Snapshot] = {}
        """The datacenters that were last set up from a snapshot from before a rotation."""
        self._to_invite: set[str] = set()
        """Those of them that the others refuse, and that have no later snapshot."""
        self._astray: set[Machine] = set()
        """The machines of datacenters that have started empty, until they get the new server's address."""
        self.has_moved = False
        """True once a gateway has a new address, which snapshots may lack."""
        self.remedies: list[str] = []
        """The steps of remedies that were carried out."""

    def can_spare(self, server: Machine) -> bool:
        """True if the other servers are a quorum that has all data."""
        others = [other for other in self._federation.servers(server.datacenter) if other != server]
        path = "/v1/operator/raft/configuration?stale"
        voters = set()
        for other in others:
            if response := other.http("GET", path):
                voters |= {peer["Node"] for peer in response.json()["Servers"] if peer["Voter"]}
        emptied = self._ledger.copies[server.datacenter].emptied
        intact = [other for other in others if other.name in voters and other not in emptied]
        return len(intact) == len(voters - {server.name}) > len(voters) / 2

    def revocation(self, machine: Machine) -> str:
        return f"machines revoke -force {machine.datacenter}/{machine.name}"

    def expel(self, expulsion: Expulsion) -> None:
        server = self._federation.server()
        with self.routes.changing() if expulsion.is_removal else nullcontext():
            result = server.try_run(expulsion.command)
            if "before it joined, add -force" in result.output:
                result = server.try_run(f"federation remove -force {expulsion.datacenter}")
            # An earlier disk may have pruned the machine already. The thieves check that it stays out.
            is_pruned = expulsion.was_committed and "is listed: see" in result.output
            assert is_pruned or result.status in (0, UNCONFIRMED), result.output
        expulsion.was_committed = True
        expulsion.witnesses = {self._federation.leader(server.datacenter)}

    def finish_expulsions(self, datacenter: str = "") -> None:
        """Repeats the commands that failed, or of which no server has a record any more.

        A removal is not repeated once its name was invited again, since it would hit the successor.
        """
        for expulsion in self._ledger.expulsions:
            name = expulsion.datacenter
            is_outdated = expulsion.is_removal and name in self._ledger.datacenters
            if not (expulsion.witnesses or is_outdated) and datacenter in ("", name):
                self.expel(expulsion)

    def enrol(self, machine: Machine, invitation: str = "") -> None:
        roles = "".join(f" -role {role}" for role in machine.roles)
        invitation = invitation or self._federation.invite(machine.datacenter, roles)
        if machine.running:  # The name of a living machine cannot be taken.
            machine.stop("agent", "gateway")
            self._federation.sleep(30)
        result = self._federation.enrol_again(machine, f"-join {invitation}")
        if "missed a rotation of the CA, add -force" in result.output and self._ledger.rotations:
            result = self._federation.enrol_again(machine, f"-join {invitation} -force")
        if "add -start-empty" in result.output and machine in self._ledger.starting_empty:
            result = machine.set_up(f"-join {invitation} -start-empty")
            self._astray.update(self._federation.of(machine.datacenter) if result else ())
        assert result, result.output
        self._ledger.starting_empty.discard(machine)
        self._ledger.replaced_disks.discard(machine)

    def change_roles(self, machine: Machine, roles: str) -> None:
        """A repair repeats the command, unless it was refused."""
        invitation = self._federation.invite(machine.datacenter, f"-role {roles}")
        self._ledger.changing[machine] = roles
        result = machine.change_roles(roles, f"-join {invitation}")
        if result or "enrolment refused" in result.output:
            del self._ledger.changing[machine]
        assert result, result.output
        if not machine.is_server:
            self._ledger.forget_copy(machine)

    def end_faults(self) -> None:
        """Expelled machines get their power back, too. Clones are destroyed."""
        for copies in self._ledger.copies.values():
            for clone, original in list(copies.clones.items()):
                clone.lose_disk()
                original.data.joinpath("fenced").unlink(missing_ok=True)  # if it started later
                copies.remove_clone(clone)
                self._ledger.forget_copy(clone)
        self._federation.heal()
        for machine in list(self._federation.network.hosts.values()):
            machine.is_disk_full = False
            machine.clock_offset_s = 0.0
            if isinstance(machine, Machine) and machine.datacenter not in self._ledger.lost:
                machine.power_on()

    def rebuild(self) -> list[str]:
        """Tries all outstanding work once, and returns why some of it failed."""
        problems = []
        for work in self._outstanding():
            self.routes.repair_links()
            try:
                work()
            except AssertionError as error:
                problems.append(str(error))
        return problems

    def _outstanding(self) -> Iterator[Callable[[], object]]:
        ledger = self._ledger
        federation = self._federation
        for machine in ledger.machines:
            if machine in ledger.replaced_disks and "agent" not in machine.running:
                ledger.erase(machine, whole_disk=True)  # Its agent has exited with that reason.
        for datacenter in ledger.datacenters:
            yield partial(regain_quorum, ledger, datacenter)
            if datacenter in ledger.lost:
                yield partial(self.recover, datacenter)
            if not any(machine.is_gateway for machine in federation.of(datacenter)):
                federation.machine(datacenter, f"gw{next(self._serials)}", "gateway")
            for machine in federation.of(datacenter):
                if not machine.units and datacenter not in ledger.lost:
                    yield partial(self.enrol, machine)
        for machine in ledger.machines:
            if machine in self._astray and machine.units and not machine.is_server:
                yield partial(self._point_to_server, machine)
        for machine, roles in list(ledger.changing.items()):
            if machine in ledger.machines and machine.units:
                yield partial(self.change_roles, machine, roles)
        yield self.finish_expulsions

    def _point_to_server(self, machine: Machine, address: str = "") -> None:
        # `move_gateway` edits only the unit, so `setup` would return to the former address.
        wan = f"-wan-address {machine.public_address}" if machine.is_gateway else ""
        address = address or self._federation.server(machine.datacenter).address
        result = machine.converge(f"-via {address} {wan}")
        assert result, result.output
        self._astray.discard(machine)

    def recover(self, datacenter: str, only: Machine | None = None) -> None:
        """Follows docs/how-to/runbooks/lost-datacenter.md, up to the invitations of the other machines.

        The other servers keep their data. If `only` names the server to set up, they also stay off.
        """
        ledger = self._ledger
        federation = self._federation
        primary = self._federation.primary
        snapshot = ledger.rewind(datacenter, ledger.lost[datacenter])
        servers = federation.servers(datacenter)
        ledger.lost[datacenter] = 0  # If this snapshot is refused, the newest one is tried next.
        for server in servers:
            server.power_off()
        first = only or max(servers, key=lambda server: (bool(server.units), server.is_gateway))
        ledger.erase(first)
        gateways = [m for m in ledger.machines if m.is_gateway and m.datacenter != datacenter]
        routes = (f"-via {gateway.datacenter}={gateway.public_address}" for gateway in gateways)
        via = " ".join(routes) if self.has_moved else ""
        self.routes.given_by_via.update((first, gateway) for gateway in gateways if via)
        try:
            with ledger.registers[datacenter].restoring(values_in(snapshot.path)):
                if datacenter in self._to_invite:
                    others = [name for name in ledger.datacenters if name != datacenter]
                    federation.rebuild_invited(first, snapshot.path, via, others)
                else:
                    federation.rebuild(first, snapshot.path, via)
        finally:
            if federation.primary != primary:
                ledger.primaries.add(federation.primary)
                ledger.policies = set()
        ledger.copies[datacenter].recover_on(first)
        ledger.replaced_disks.discard(first)
        del ledger.lost[datacenter]
        self._rebuilt.add(datacenter)
        self.unheard.add(datacenter)
        if datacenter in self._to_invite:
            self._to_invite.remove(datacenter)
            del self._outdated[datacenter]
        elif snapshot.rotations < ledger.rotations or datacenter in self._outdated:
            self._outdated[datacenter] = snapshot
        ledger.keys[datacenter] = set(snapshot.keys)
        for machine in () if only else federation.of(datacenter):
            machine.power_on()
        federation.until(lambda: first.get("/v1/status/leader"), 60)

    def deploy_services(self) -> None:
        """Replaces services whose machine is gone, and tokens of theirs that a restore has deleted."""
        ledger = self._ledger
        for datacenter in ledger.datacenters:
            services = ledger.services.get(datacenter)
            if not services or services[0].machine not in ledger.machines:
                machine = self._federation.of(datacenter)[-1]
                upstreams = [f"api.{name}" for name in ledger.snapshots]
                upstreams += [BAIT] if self._federation.branches else []
                denied = "web.dc2" if datacenter == "dc1" else "web.dc1"
                ledger.services[datacenter] = (
                    self._service(machine, "web", upstreams),
                    self._service(machine, "api", [denied]),
                )
            for service in services or ():
                service.listen()
                issuer = datacenter if datacenter in self._federation.branches else ""
                known = self._federation.server(issuer).http(
                    "GET", "/v1/acl/token/self", token=service.token
                )
                has_sidecar = service.name in service.machine.units
                if service.machine in ledger.machines and not (known and has_sidecar):
                    assert not (
                        has_sidecar
                        and self._federation.server(datacenter).status_without_services()
                    ), f"{service.label} has lost its token"
                    service.deploy()

    def remove_withdrawn(self) -> None:
        for service in self._ledger.withdrawn:
            if service.machine in self._ledger.machines and service.name in service.machine.units:
                service.remove()

    def enrol_unlisted(self) -> None:
        """After a lost datacenter, the runbook says to check that the list has the expected machines."""
        for machine in self._ledger.machines if self._rebuilt else ():
            with suppress(AssertionError):
                rows = self._federation.server().get("/v1/operator/machines")["Machines"]
                if machine.units and machine.name not in {row["Node"] for row in rows}:
                    self.enrol(machine)
                    self.remedies.append(f"enrol the unlisted {machine}")

    def follow_remedies(self, *, is_first: bool) -> None:
        """Carries out what the status of each datacenter names, with all alternatives that may apply."""
        steps: list[Any] = []
        for datacenter in self._ledger.datacenters:
            with suppress(AssertionError):
                steps += [step for step in diagnose(self._ledger, datacenter) if step not in steps]
        ledger = self._ledger
        for name in {s["Datacenter"] for s in steps if s["Condition"] == STILL_STRANDED}:
            if name in ledger.skipped and is_stranded(ledger, name):
                self._outdated[name] = ledger.snapshots[name][-1]
        self.remedies += readmit(ledger, [s for s in steps if s["Condition"] == OLD_DISKS])
        for step in steps:
            for machine in self._machines_of(step) if self._applies(step, is_first) else ():
                with suppress(AssertionError):
                    self._carry_out(step, machine)

    def _applies(self, step: Any, is_first: bool) -> bool:
        if step["Action"] == "restore":
            return step["Condition"] == UNHEARD and step["Datacenter"] in self.unheard
        if step["Condition"] == STILL_STRANDED and step["Datacenter"] not in self._ledger.skipped:
            return False
        if step["Action"] == "restore-anew":
            return step["Datacenter"] in self._outdated
        return step["Condition"] not in (GONE, GIVEN_UP, OLD_DISKS, NO_PORT) and not (
            is_first and step["Condition"] == NO_HELP
        )

    def _machines_of(self, step: Any) -> list[Machine]:
        machines = self._federation.of(step["Datacenter"] or self._federation.primary)
        if step["Nodes"]:
            return [machine for machine in machines if machine.name in step["Nodes"]]
        servers = [machine for machine in machines if machine.is_server]
        running = [server for server in servers if server.running]
        return {
            "a server": [self._federation.server(running[0].datacenter)] if running else [],
            "every server": servers,
            "every agent": machines,
            "the gateway": [machine for machine in machines if machine.is_gateway],
        }[step["Machines"]]

    def _carry_out(self, step: Any, machine: Machine) -> None:
        match action := step["Action"]:
            case "run" if step["Condition"] == SERVERS_MOVED:
                address = step["Argv"][-1]
                assert machine.units, "it does not run"
                assert f'"{address}:' not in (machine.config / AGENT_FILE).read_text()
                self._point_to_server(machine, address)
            case "run":
                machine.run(shlex.join(step["Argv"][1:]))
            case "restart-agent" | "restart-gateway":
                machine.restart(action.removeprefix("restart-"))
            case "enrol":
                self.enrol(machine)
            case "restore":
                self._ledger.lost[machine.datacenter] = 0
            case "restore-anew":
                self._start_anew(machine.datacenter)
            case "set-primary-gateways" if machine.datacenter != self._federation.primary:
                assert machine.units, "an earlier step has erased it"
                relay = re.search(r"of the relay (\w+)", step["Condition"])
                entry = self._federation.of(relay[1] if relay else self._federation.primary)
                listed = ", ".join(f'"{m.public_address}:8443"' for m in entry if m.is_gateway)
                (machine.config / "local.hcl").write_text(
                    f'primary_datacenter = "{self._federation.primary}"\nprimary_gateways = [{listed}]'
                )
                machine.restart()
            case _:  # Clocks, disks and firewalls are in order already, and the rest needs a human.
                return
        self.remedies.append(f"{action} {machine}")

    def _start_anew(self, datacenter: str) -> None:
        """The next `rebuild` uses the newest snapshot, and an invitation unless that one is later."""
        ledger = self._ledger
        if ledger.snapshots[datacenter][-1].rotations <= self._outdated[datacenter].rotations:
            self._to_invite.add(datacenter)
        ledger.lost[datacenter] = 0
        for server in self._federation.servers(datacenter):
            ledger.erase(server, whole_disk=True)
