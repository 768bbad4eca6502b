"""Builds the federation of docs/tutorials/install.md and docs/how-to/add-a-site.md with their commands."""

import re
import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import product
from pathlib import Path

from tests.e2e.bare_machines import SLOW_S, install, steps_of
from tests.e2e.typed_machines import Machine, some_machines, until_seen
from tests.support import peers

DATACENTERS = (("s1", "s2", "s3", "web1", "gw1"), ("t1", "t2", "t3", "gw2", "api1"), ("u1",))
NAMES = [name for names in DATACENTERS for name in names]
ADDRESSES = {name: f"10.9.0.{number}" for number, name in enumerate(NAMES, 1)}
PUBLIC = {"gw1": "198.51.100.1", "gw2": "198.51.100.2", "u1": "198.51.100.3"}


def documented_firewall() -> str:
    """Returns the rules of "The firewall". Gateways are behind NAT."""
    allowed = [
        f"-s {ADDRESSES[source]} -d {ADDRESSES[target]} -p {protocol} -m multiport --dports {ports}"
        for names in DATACENTERS
        for source, target in product(names, names)
        for protocol, ports in (("tcp", "8300:8302,8443,21000:21255"), ("udp", "8301:8302"))
    ]
    allowed += [
        f"-s {ADDRESSES[source]} -p tcp --dport 8443 -m conntrack --ctorigdst {PUBLIC[gateway]}"
        for source, gateway in (*product(PUBLIC, PUBLIC), *product(("t1", "t2", "t3"), ["gw1"]))
    ]
    lines = [
        "*nat",
        *(f"-A PREROUTING -d {ip} -j DNAT --to {ADDRESSES[name]}" for name, ip in PUBLIC.items()),
        "COMMIT",
        "*filter",
        "-A INPUT -i lan -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT",
        *(f"-A INPUT -i lan {rule} -j ACCEPT" for rule in allowed),
        "-A INPUT -i lan -j DROP",
        "COMMIT\n",
    ]
    return "\n".join(lines)


class Guide:
    """The machines by name, and the steps of both pages."""

    def __init__(self, machines: list[Machine]) -> None:
        self.machines = dict(zip(NAMES, machines, strict=True))
        self.steps = steps_of("tutorials/install.md") | steps_of("how-to/add-a-site.md")
        self.invitations: list[str] = []
        self.management_token = ""
        self.printed = ""
        """The output of all runs of `setup`."""

    def invite(self, command: str) -> str:
        (line,) = re.findall(r"^proconsul1_\S+$", self.machines["s1"].types(command), re.MULTILINE)
        self.invitations.append(line)
        return str(line)

    def join(self, name: str, step: str, invitation: str) -> str:
        (command,) = self.steps[step].splitlines()
        output = self.machines[name].types(f"{command} <<< {invitation}", SLOW_S)
        verdict = "there is no other datacenter yet" if name == "gw1" else f"{name} is ready"
        assert verdict in output, output
        self.printed += output
        return output

    def log(self, name: str) -> str:
        return self.machines[name].types("cat /run/proconsul.log")

    def set_up(self) -> None:
        """Nothing waits between the commands, so each must leave its machine ready for the next one."""
        s1 = self.machines["s1"]
        self.printed += s1.types(self.steps["first"], SLOW_S)
        s1.types(f"bash -ec {shlex.quote(self.steps['first_status'])}", SLOW_S)
        self.management_token = s1.types(self.steps["management_token"])
        for invite, joins in {
            "invite_servers": {"s2": "join", "s3": "join"},
            "invite_client": {"web1": "join"},
            "invite_gateway": {"gw1": "gw1"},
            "invite_dc2": {"t1": "server", "t2": "server", "t3": "server", "gw2": "gw2"},
            "invite_api1": {"api1": "join"},
            "invite_dc3": {"u1": "u1"},
        }.items():
            invitation = self.invite(self.steps[invite])
            for name, step in joins.items():
                self.join(name, step, invitation)

    def look(self) -> None:
        for name in ("s1", "t1", "u1"):
            self.machines[name].types(f"export CONSUL_HTTP_TOKEN={self.management_token}")
            status = f"{self.steps['status']}echo status $?"
            until_seen(
                self.machines[name], status, r"( alive [^\n]*\n[^\n]*){7}.*\bgw2\b.*status 0$"
            )
        for name in ("s1", "t1"):
            until_seen(self.machines[name], self.steps["look"], r"( true .*){3}hello$")

    def start_services(self) -> None:
        self.machines["s1"].types(self.steps["allow"])
        for service in ("api", "web"):
            assert "is in the mesh" in self.machines[f"{service}1"].types(
                self.steps[service], SLOW_S
            )

    def call_and_resolve(self) -> None:
        until_seen(self.machines["web1"], self.steps["call"], "^hello from dc2$")
        for name in ("web1", "s1", "api1", "u1"):
            until_seen(self.machines[name], self.steps["dns"], f"^{ADDRESSES['api1']}$")


@contextmanager
def guided_federation(directory: Path, packages: Path) -> Iterator[Guide]:
    """Yields after a call and DNS lookups across the datacenters have worked."""
    peers.namespaces()
    with some_machines(directory, range(1, len(NAMES) + 1), documented_firewall()) as machines:
        install(machines, packages)
        guide = Guide(machines)
        for name, machine in guide.machines.items():
            machine.types(f"hostname {name}")
            for gateway in PUBLIC.keys() - {name}:
                machine.types(f"ip route add {PUBLIC[gateway]} via {ADDRESSES[gateway]}")
        guide.set_up()
        guide.look()
        guide.start_services()
        guide.call_and_resolve()
        yield guide
