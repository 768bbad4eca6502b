"""UDP with what `services add` writes: across sites, after a theft, and behind the machine's firewall."""

import shlex
from copy import replace
from pathlib import Path

import pytest

from proconsul.domain.mesh.device_ports import PortList
from proconsul.host.services.definition import DeclaredUpstream, Definition
from proconsul.mesh.envoy.external_target import ExternalTarget
from tests.e2e.local_users import python
from tests.e2e.nat_sites import nat_sites
from tests.e2e.setup_federation import Node, setup_federation
from tests.e2e.test_firewall_of_a_machine import ADA, EVE, add, machines
from tests.e2e.typed_machines import Machine
from tests.support.udp import LOCATION, snmpd, snmpget

__all__ = ["machines"]
pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(900)]

DEVICE = """
import socket, sys
device = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
device.bind(("::", int(sys.argv[1])))
while True:
    sender = device.recvfrom(9)[1]
    device.sendto(b"%d" % sender[1], sender)
"""
"""It responds with the sender's port, which stays the same during a flow."""
POLL = """
import socket, sys, time
flow = socket.socket(type=socket.SOCK_DGRAM)
flow.settimeout(5)
while True:
    flow.sendto(b"poll", ("127.0.0.1", int(sys.argv[1])))
    try:
        print("flow", flow.recv(9).decode(), flush=True)
    except TimeoutError:
        print("silence", flush=True)
    time.sleep(0.3)
"""
ASK = """
import os, socket, sys
os.setuid(int(sys.argv[1]))
flow = socket.socket(socket.AF_INET6 if ":" in sys.argv[2] else socket.AF_INET, socket.SOCK_DGRAM)
flow.settimeout(3)
flow.sendto(b"poll", (sys.argv[2], int(sys.argv[3])))
flow.recv(9)
"""


def test_snmpget_reaches_a_branch_behind_nat_from_the_centre_and_from_another_branch(
    tmp_path: Path,
) -> None:
    with nat_sites(tmp_path, "shop1", "shop2") as (hub, (shop, other)):
        shop.join(hub, "-branch -outbound-only -service switch")
        other.join(hub, "-branch -outbound-only -service scada")
        shop.run(f"({shlex.join(snmpd(tmp_path, 161))} > snmpd.log 2>&1 &)")
        shop.add_service("switch -external 127.0.0.1:161/udp")
        poll = shlex.join(snmpget(8161))
        for caller in (hub, other):
            caller.add_service("scada -upstream switch.shop1/161/udp:8161")
            rule = f"dc:{caller.datacenter}/scada dc:shop1/switch"
            assert caller.shell.tries(poll)[1]
            hub.run(f"proconsul intention create {rule}")
            caller.until(poll, LOCATION)
        address = hub.run("awk '/ switch.shop1.mesh.consul/ {print $1}' own/hosts")
        hub.until(poll.replace("127.0.0.1:8161", f"{address}:161"), LOCATION)
        hub.until(
            "proconsul mesh why scada switch.shop1/161/udp; true",
            "has the port 161/udp.*handshake +shop1 +works",
        )
        hub.until("proconsul status -dir own; true", r"switch.shop1/161/udp +127.*Everything works")
        assert "no TCP port" in hub.shell.tries("proconsul mesh why -dial scada switch.shop1")[0]


def _falls_silent(node: Node, port: int) -> None:
    node.until(f"tail -n 2 {port}.log | paste -s", "silence\tsilence")


def test_a_revocation_ends_the_flows_to_and_from_a_thief_who_keeps_them_open(
    tmp_path: Path,
) -> None:
    roles = "server,gateway"
    sites = {"s1": roles, "c1": "client"}, {"t1": roles, "c2": "client"}
    with setup_federation(tmp_path, *sites) as federation:
        hub, stolen_caller, site, stolen_box = federation.nodes
        for node, name in ((site, "plc"), (stolen_box, "meter")):
            hub.run(f"proconsul machines grant dc2/{node.name} {name}")
            node.run(f"({python(DEVICE)} 7161 &)")
            node.add_service(f"{name} -external 127.0.0.1:7161/udp")
        for node, name in ((hub, "scada"), (stolen_caller, "audit")):
            hub.run(f"proconsul machines grant {node.name} {name}")
            hub.run(f"proconsul intention create {name} '*'")
            node.add_service(
                f"{name} -upstream plc.dc2/7161/udp:5001 -upstream meter.dc2/7161/udp:5002"
            )
        for node, port in ((hub, 5001), (hub, 5002), (stolen_caller, 5001)):
            node.run(f"({python(POLL)} {port} > {port}.log 2>&1 &)")
            node.until(f"tail -n 1 {port}.log", "flow")
        spared = hub.run("tail -n 1 5001.log")

        for thief in (stolen_box, stolen_caller):
            thief.stop("agent")  # Its Envoys keep what they have.
        hub.run("proconsul machines withdraw dc2/c2 meter")
        _falls_silent(hub, 5002)
        assert hub.run("tail -n 1 5001.log") == spared
        hub.run("proconsul machines revoke dc1/c1")
        _falls_silent(stolen_caller, 5001)
        hub.until("tail -n 1 5001.log", "flow")


def test_the_firewall_guards_the_udp_ports_of_an_upstream_and_of_a_device(
    machines: list[Machine],
) -> None:
    machine, device = machines
    target = ExternalTarget.at(device.address, PortList((), (161,)))
    upstream = replace(
        DeclaredUpstream.parse("switch/161/udp:20000"), aliases=(("127.128.0.1", 161),)
    )
    add(machine, Definition("switch", "switch", 161, "", (), external=target))
    add(machine, Definition("scada", "scada", 0, "", (upstream,)))
    for host, port in ((device, 161), (machine, 161), (machine, 162), (machine, 20000)):
        host.types(f"({python(DEVICE)} {port} &); until ss -Hlun sport {port} | grep .; do :; done")
    machine.types("proconsul services firewall")

    def callers(address: str) -> set[int]:
        asked = {user: f"{python(ASK)} {user} {address}" for user in (0, ADA, EVE)}
        return {user for user, command in asked.items() if not machine.tries(command)[1]}

    for address in (f"{device.address} 161", "127.0.0.1 20000", "::1 20000", "127.128.0.1 161"):
        assert callers(address) == {0, ADA}, address
    assert callers("127.0.0.1 162") == {0, ADA, EVE}
    assert callers("127.128.0.1 162") == set()
