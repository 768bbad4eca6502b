"""A simulated federation, and the procedures of the guides that involve several machines.

    with simulate() as federation:
        (s1,) = federation.add_datacenter("dc1", s1="server,gateway")
        t1, gw2 = federation.add_datacenter("dc2", t1="server", gw2="gateway")
        gw2.move_gateway()
        federation.until(s1.status)

docs/testing.md#the-simulation says what is real, and what is left out.
"""

import gc
import logging
import os
import random
import re
import sys
import tempfile
import warnings
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count, permutations, product
from pathlib import Path
from typing import Any
from unittest import mock

from proconsul.domain.acl.branch_secrets import derive_secret
from proconsul.util.address import Address
from tests.support.simulation.commands import Result
from tests.support.simulation.journal import Journal
from tests.support.simulation.kernel import START_S
from tests.support.simulation.machine import Machine
from tests.support.simulation.network import Nat, Network
from tests.support.simulation.seams import simulated_system

LAN_PORTS = frozenset((8300, 8301, 8302, 8443, *range(21000, 21256)))


@contextmanager
def simulate(seed: int = 0) -> Iterator[Federation]:
    """Yields a federation without machines. The seed decides the agents' timers and IDs."""
    with directory_in_memory() as directory, simulated_system(random.Random(seed)):
        federation = Federation(Path(directory))
        with federation.journal.recording():
            try:
                yield federation
            finally:
                federation.close()


def directory_in_memory() -> tempfile.TemporaryDirectory[str]:
    return tempfile.TemporaryDirectory(dir="/dev/shm" if os.access("/dev/shm", os.W_OK) else None)


class Federation:
    """The machines by name, and what their operator knows."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.preferred: dict[str, Machine] = {}
        """By datacenter: the server to which the operator has turned, since the first had no leader."""
        self.network = Network(self._firewall)
        self.journal = Journal(lambda: self.now)
        self.machines: dict[str, Machine] = {}
        self.token = ""
        """The management token."""
        self.primary = ""
        self.open_to_servers: set[str] = set()
        """The datacenters whose gateways admit foreign servers: all that were ever the primary or a relay."""
        self.relays: set[str] = set()
        self.spokes: set[str] = set()
        """Their firewalls let only `relays` through, in both directions."""
        self.branches: set[str] = set()
        self.peers: set[str] = set()
        """Other clusters, whose gateways all firewalls admit."""
        self._incarnations: dict[str, int] = {}
        self.broken_links: set[tuple[str, str]] = set()
        """No machine of the first datacenter can dial the second one."""
        self.lan_ports = set(LAN_PORTS)
        self.options: tuple[str, ...] = ()
        """The optional features whose settings each machine gets after `setup`."""
        self._serials = count(1)

    def __getitem__(self, name: str) -> Machine:
        return self.machines[name]

    def of(self, datacenter: str) -> list[Machine]:
        return [machine for machine in self.machines.values() if machine.datacenter == datacenter]

    def servers(self, datacenter: str) -> list[Machine]:
        return [machine for machine in self.of(datacenter) if machine.is_server]

    def server(self, datacenter: str = "") -> Machine:
        """Returns a server that has power, by default of the primary."""
        servers = [server for server in self.servers(datacenter or self.primary) if server.running]
        assert servers, f"no server of {datacenter or self.primary} runs"
        return max(servers, key=lambda server: server in self.preferred.values())

    def leader(self, datacenter: str) -> Machine:
        address = self.until(lambda: self.server(datacenter).get("/v1/status/leader"))
        return self.network.hosts[address.partition(":")[0]]

    # -- time

    @property
    def now(self) -> float:
        """The virtual seconds since the start."""
        return self.network.kernel.now - START_S

    def sleep(self, seconds: float) -> None:
        self.network.kernel.run(seconds)

    def until(self, condition: Callable[[], Any], timeout_s: float = 120) -> Any:
        """Returns the first true result of `condition`. A failed assertion in it counts as false."""
        started = self.now
        while True:
            try:
                if result := condition():
                    return result
            except AssertionError as error:
                result = error
            if (left_s := started + timeout_s - self.now) <= 0:
                name = getattr(condition, "__qualname__", "the condition")
                raise AssertionError(f"{name} is not true after {timeout_s} s: {result}")
            self.sleep(min(0.25 + (self.now - started) / 4, left_s + 0.001))

    # -- the network

    def new_address(self, datacenter: str = "") -> str:
        """Returns a private address in a datacenter, or a public one."""
        block, host = divmod(next(self._serials) - 1, 254)
        if datacenter:
            return f"10.{re.sub('[^0-9]', '', datacenter) or 0}.{block}.{host + 1}"
        return f"198.18.{block}.{host + 1}" if block else f"198.51.100.{host + 1}"

    def _firewall(self, source: Machine, target: Machine, address: Address) -> bool:
        """Has the rules of "The firewall" in docs/how-to/add-a-site.md."""
        if source.datacenter == target.datacenter:
            return address[1] in self.lan_ports
        if not self.has_link(source.datacenter, target.datacenter):
            return False
        return address == (target.public_address, 8443) and (
            source.is_gateway or (source.is_server and target.datacenter in self.open_to_servers)
        )

    def has_link(self, source: str, target: str) -> bool:
        """Returns True unless the link is broken, or closed as in docs/how-to/add-a-site.md."""
        pair = source, target
        is_open = self.spokes.isdisjoint(pair) or not (self.relays | self.peers).isdisjoint(pair)
        return is_open and pair not in self.broken_links

    def cut_link(self, source: str, target: str, *, both: bool = True) -> None:
        """Silently drops the connections that one datacenter dials to another, by default both ways."""
        self.broken_links |= {(source, target), (target, source)} if both else {(source, target)}

    def cut(self, sources: Iterable[Machine], targets: Iterable[Machine]) -> None:
        """Keeps `sources` from reaching `targets`. Connections that the targets dial still work."""
        self.network.cuts.update(product(sources, targets))

    def forget_connections(self, datacenter: str) -> None:
        """The datacenter's NAT loses its mappings, and tells nobody."""
        nat = self.network.nats[datacenter]
        self.network.replace_nat(datacenter, Nat(nat.address, nat.restarts + 1))

    def move_nat(self, datacenter: str) -> None:
        """The datacenter's NAT gets another public address."""
        self.network.replace_nat(datacenter, Nat(self.new_address()))

    def heal(self) -> None:
        self.network.cuts.clear()
        self.broken_links.clear()

    # -- procedures

    def machine(self, datacenter: str, name: str, roles: str) -> Machine:
        """Returns a new, empty machine. `roles` are separated by commas."""
        self.machines[name] = Machine(self, name, datacenter, roles)
        return self.machines[name]

    def add_datacenter(self, datacenter: str, **roles: str) -> list[Machine]:
        """Adds machines in this order, and waits for a green status. The first call founds the primary."""
        machines = [self.add(datacenter, name, role) for name, role in roles.items()]
        self.until(lambda: self.has_all_voters(datacenter))
        if datacenter != self.primary:
            self.until(machines[0].status)
        return machines

    def set_relays(self, *relays: str) -> str:
        """Opens the firewalls for these relays, and names them. Those of former relays stay open."""
        self.relays.update(relays)
        self.open_to_servers.update(relays)
        return self.server().run(f"federation relays {' '.join(relays) or '-none'}")

    def add_spoke(self, datacenter: str, **roles: str) -> list[Machine]:
        """Invites a datacenter whose firewall lets only the relays through, and waits until all reach it."""
        self.spokes.add(datacenter)
        for name, role in roles.items():
            machine = self.machine(datacenter, name, role)
            self.join(machine, self.invite(datacenter, f"-spoke -uses 1 -role {role}"))
        self.until(lambda: self.has_all_voters(datacenter))
        self.until(self.is_connected)
        return self.of(datacenter)

    def add_branch(self, datacenter: str, **roles: str) -> list[Machine]:
        """Invites a branch, and waits until the primary can write to it."""
        return self.add_site(datacenter, "-branch", **roles)

    def add_outbound_only(self, datacenter: str, options: str = "", **roles: str) -> list[Machine]:
        """Invites a site behind a NAT that forwards nothing. `options` are further ones of `invite`."""
        return self.add_site(datacenter, f"-outbound-only {options}", **roles)

    def add_site(self, datacenter: str, options: str, **roles: str) -> list[Machine]:
        """Invites a spoke with these options, and waits until the primary can write to it."""
        self.relays = self.relays or {self.primary}
        self.spokes.add(datacenter)
        if "-branch" in options:
            self.branches.add(datacenter)
        if "-outbound-only" in options:
            self.network.nats[datacenter] = Nat(self.new_address())
        for name, role in roles.items():
            machine = self.machine(datacenter, name, role)
            self.join(
                machine,
                self.invite(datacenter, f"{options} -uses 1 -role {','.join(machine.roles)}"),
            )
            if machine.is_gateway:  # Only then do invitations have the addresses of its servers.
                self.until(lambda: self.server().get(f"/v1/status/leader?dc={datacenter}"))
        self.until(lambda: self.has_all_voters(datacenter))
        self.until(lambda: self.server().put(f"/v1/kv/probe?dc={datacenter}"))
        return self.of(datacenter)

    def relate_branches(self, branch: str) -> None:
        """Lets all branches call a service in this one, which would otherwise refuse their servers."""
        instance = {"Node": "kiosk", "Address": "10.9.9.8", "Service": {"Service": "kiosk"}}
        self.server(branch).put("/v1/catalog/register", instance)
        self.server().run("intention create branches:kiosk kiosk")
        self.sleep(3)

    def secret_in(self, datacenter: str, secret: str) -> str:
        """Returns the secret by which a datacenter knows a global token."""
        if datacenter not in self.branches:
            return secret
        for machine in self.of(datacenter):
            with suppress(KeyError, AttributeError):  # only running servers know the incarnation
                roles = machine.agent.core.server.context.membership.roles
                self._incarnations[datacenter] = roles.incarnation(datacenter)
        return derive_secret(secret, datacenter, self._incarnations.get(datacenter, 0))

    def confine(self, datacenter: str) -> str:
        """Makes a full member a branch, and returns the report."""
        report = self.server().run(f"federation confine {datacenter}")
        self.relays = self.relays or {self.primary}
        self.spokes.add(datacenter)
        self.branches.add(datacenter)
        return report

    def is_connected(self) -> bool:
        """Returns True if each datacenter can write to every other. Raises `AssertionError` otherwise."""
        names = sorted({machine.datacenter for machine in self.machines.values()})
        return all(self.server(a).put(f"/v1/kv/probe?dc={b}") for a, b in permutations(names, 2))

    def has_all_voters(self, datacenter: str) -> bool:
        peers = self.server(datacenter).get("/v1/operator/raft/configuration")["Servers"]
        voters = sorted(peer["Node"] for peer in peers if peer["Voter"])
        return voters == sorted(m.name for m in self.servers(datacenter) if not m.is_read_replica)

    def add(self, datacenter: str, name: str, roles: str) -> Machine:
        """Sets a new machine up, and waits until it is ready."""
        machine = self.machine(datacenter, name, roles)
        if self.primary:
            self.join(machine)
        else:
            self.found(machine)
        return machine

    def found(self, machine: Machine, options: str = "") -> None:
        """Sets up the first server of the primary."""
        result = machine.set_up(options)
        assert result, result.output
        self.token = (machine.config / "tokens/management").read_text().strip()
        self.primary = machine.datacenter
        self.open_to_servers.add(self.primary)
        self.until(machine.is_ready)
        (machine.config / "first-start.hcl").unlink(missing_ok=True)

    def invite(self, datacenter: str, options: str = "") -> str:
        """Returns the line of a new invitation. It adds the options that a refusal demands."""
        result = self.server().try_run(f"federation invite {options} {datacenter}")
        has_state = any((server.data / "raft").exists() for server in self.servers(datacenter))
        if "add -servers 1" in result.output and not has_state:
            options += " -servers 1"
            result = self.server().try_run(f"federation invite {options} {datacenter}")
        if "needs -branch or -full" in result.output:
            trust = "-branch" if datacenter in self.branches else "-full"
            result = self.server().try_run(f"federation invite {trust} {options} {datacenter}")
        assert result, result.output
        return re.findall(r"^proconsul\d_\S+$", result.output, re.MULTILINE)[0]

    def join(self, machine: Machine, invitation: str = "", options: str = "") -> None:
        """Enrols a machine, by default with a new invitation, and waits until it is ready."""
        roles = "".join(f" -role {role}" for role in machine.roles)
        invitation = invitation or self.invite(machine.datacenter, f"-uses 1{roles}")
        result = machine.set_up(f"{options} -join {invitation}")
        assert result, result.output
        self.until(machine.is_ready)

    def promote(self, datacenter: str, *, force: bool = False) -> str:
        self.open_to_servers.add(datacenter)
        output = self.server(datacenter).run(f"federation promote {'-force' * force} {datacenter}")
        self.primary = datacenter
        return output

    def snapshot(self, datacenter: str) -> Path:
        """Saves a snapshot where all machines can read it."""
        path = self.directory / f"{datacenter}-{next(self._serials)}.snap"
        self.server(datacenter).run(f"snapshot save {path}")
        return path

    def rebuild(self, server: Machine, snapshot: Path, options: str = "") -> str:
        """Sets a server up from a snapshot, and does what a refusal says. Returns the last output."""
        result = server.set_up(f"-from-snapshot {snapshot} -access=restore {options}")
        if not result and "proconsul federation invite" in result.output:
            server.stop("agent", "gateway")
            named = re.findall(r"promote -force (\S+)`", result.output)
            if not named or any(map(self.of, named)):
                return self.rebuild_invited(server, snapshot, options, named)
            result = server.set_up(f"-from-snapshot {snapshot} -access=restore {options} -force")
        assert result, result.output
        return result.output

    def rebuild_invited(
        self, server: Machine, snapshot: Path, options: str, successors: Iterable[str]
    ) -> str:
        """Sets a server up from a snapshot and an invitation. The first successor replaces a lost primary."""
        if self.primary == server.datacenter:
            successor = next(filter(self.of, successors), "")
            assert successor, f"no datacenter can invite {server}"
            self.until(lambda: self.promote(successor, force=True), 60)
        roles = "".join(f" -role {role}" for role in server.roles)
        invitation = self.invite(server.datacenter, roles)
        result = self.enrol_again(
            server, f"-from-snapshot {snapshot} -access=restore {options} -join {invitation}"
        )
        assert result, result.output
        return result.output

    def recover(self, datacenter: str, snapshot: Path) -> None:
        """Follows docs/how-to/runbooks/lost-datacenter.md. It may have to promote another datacenter."""
        for server in self.servers(datacenter):
            server.stop("agent")
        first = max(
            self.servers(datacenter), key=lambda server: (bool(server.units), server.is_gateway)
        )
        self.rebuild(first, snapshot)
        for machine in self.of(datacenter):
            machine.power_on()
        self.until(lambda: first.get("/v1/status/leader"))
        for machine in sorted(self.of(datacenter), key=lambda machine: not machine.is_gateway):
            if not machine.units:
                roles = "".join(f" -role {role}" for role in machine.roles)
                line = self.until(partial(self.invite, datacenter, roles))
                result = self.enrol_again(machine, f"-join {line}")
                assert result, result.output

    def enrol_again(self, machine: Machine, options: str) -> Result:
        """Sets a machine up under the name of a lost one, and releases that name if a refusal says how."""
        result = machine.set_up(options)
        if not result and (
            remedy := re.search(r"`proconsul (machines revoke [^`]*)`", result.output)
        ):
            self.server().try_run(remedy[1])  # the lost datacenter does not confirm it
            result = machine.set_up(options)
        return result

    @contextmanager
    def checked(self) -> Iterator[None]:
        """Prints the last warnings after the block. Raises `AssertionError` if an agent has crashed."""
        try:
            yield
        finally:
            print(self.journal.summary())
        assert not self.journal.crashes, self.journal.crashes[0]

    def close(self) -> None:
        """Ends all processes. Crashed ones leave open files and unfinished coroutines, which is no error."""
        logging.getLogger("proconsul").setLevel(logging.CRITICAL)
        with warnings.catch_warnings(action="ignore"), mock.patch.object(sys, "unraisablehook", id):
            self.network.kernel.close()
            for host in self.network.hosts.values():
                host.running = {}
                host.xds = None
            gc.collect()
