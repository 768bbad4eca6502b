"""The firewall with packages, units and real Envoys: beside other firewalls, and after an upgrade."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e import local_users
from tests.e2e.bare_machines import (
    SLOW_S,
    boot,
    install,
    install_oldest,
    packages,
    power_off,
    power_on,
)
from tests.e2e.local_users import DAEMON, DIRECTORY, HOMED, NOBODY, ROOT, python, serve
from tests.e2e.typed_machines import Machine, some_machines, until_seen
from tests.support import peers

__all__ = ["packages"]

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(1500)]

ADMIN, APP, ADA, EVE = range(2001, 2005)
SYSTEM = {ROOT, DAEMON}
EVERYBODY = SYSTEM | {ADMIN, APP, ADA, EVE, NOBODY, HOMED, DIRECTORY}
UPSTREAM = "127.0.0.1:20000"
ADD_WEB = "proconsul services add web"
HIDE_NFT = "mv /usr/sbin/nft /root"
RETURN_NFT = "mv /root/nft /usr/sbin"
SQUAT = """
import socket, sys
server = socket.create_server(("127.0.0.1", int(sys.argv[1])), backlog=0)
print(server.accept()[0].recv(999), flush=True)
"""
ANSWER = """
import socket
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(("127.0.0.1", 8600))
server.sendto(b"forged", ("127.0.0.1", 9))
"""


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[list[Machine]]:
    """The second one stays without systemd."""
    peers.nft()
    with some_machines(tmp_path, [1, 2]) as found:
        yield found


def who_calls(machine: Machine, address: str) -> set[int]:
    return local_users.callers(machine, address, EVERYBODY)


def as_user(user: int) -> str:
    return f"setpriv --reuid {user}"


def set_up(machine: Machine, web_user: int) -> str:
    """Adds `api`, and `web`, which calls it. Both start at each boot. Returns what was said about `web`."""
    machine.types("hostname m1; proconsul setup -role server -role gateway", SLOW_S)
    for user in (ADMIN, APP, ADA, EVE):
        machine.types(f"useradd --uid {user} user{user}")
    for user, port in ((ROOT, 8080), (web_user, 3000)):
        command = f"{as_user(user)} python3 -m http.server -b 127.0.0.1 -d /usr {port}"
        unit = f"[Service]\nExecStart={command}\n[Install]\nWantedBy=multi-user.target"
        machine.types(f"echo '{unit}' > /etc/systemd/system/app{port}.service")
        machine.types(f"systemctl enable --now app{port}")
        until_seen(machine, f"curl -s localhost:{port}", "<title>")
    machine.types("proconsul services add api -port 8080", SLOW_S)
    output = machine.types(f"SUDO_UID={ADMIN} {ADD_WEB} -port 3000 -upstream api", SLOW_S)
    machine.types("proconsul intention create web api")
    wait_for_calls(machine)
    return output


def wait_for_calls(machine: Machine, address: str = UPSTREAM) -> None:
    until_seen(machine, f"curl -s -m 5 {address}", "<title>", SLOW_S)


def reboot(machine: Machine) -> None:
    """The namespace outlives the container, so its rules are deleted as a real boot would."""
    power_off(machine, is_clean=True)
    empty = "printf '*filter\\n:INPUT ACCEPT\\n:OUTPUT ACCEPT\\nCOMMIT\\n'"
    machine.types("nft flush ruleset")
    machine.types(f"{empty} | iptables-legacy-restore && {empty} | ip6tables-legacy-restore")
    power_on(machine)


def wait_for_rules(machine: Machine) -> None:
    """Fails unless all tables return within seconds."""
    until_seen(machine, "nft list tables 2> /dev/null | grep -c proconsul_", "^3$", 10)


def test_only_known_users_call_and_nobody_poses_as_a_stopped_unit(
    machines: list[Machine], packages: Path
) -> None:
    machine, device = machines
    install([machine], packages)
    assert f"only root, user{ADMIN}, user{APP} and system services may call" in set_up(machine, APP)
    for address in (UPSTREAM, "api.mesh.consul:8080", "127.0.0.1:3000"):
        assert who_calls(machine, address) == SYSTEM | {ADMIN, APP}
    assert who_calls(machine, "127.0.0.1:8080") == SYSTEM
    machine.types(f"systemd-run --wait -p DynamicUser=yes curl -sf {UPSTREAM}")
    machine.types(f"{ADD_WEB} -allow-user user{ADA} -allow-user {DIRECTORY}", SLOW_S)
    assert who_calls(machine, UPSTREAM) == SYSTEM | {ADA, APP, DIRECTORY}

    server = serve(machine, "0.0.0.0:8081")
    machine.types("proconsul services add late -port 8081 -check none", SLOW_S)
    assert who_calls(machine, "127.0.0.1:8081") == EVERYBODY
    machine.tries(f"kill {server}; wait {server}")
    serve(machine, "127.0.0.1:8081")
    assert who_calls(machine, "127.0.0.1:8081") == SYSTEM

    serve(device, f"{device.address}:502")
    machine.types(f"echo {device.address} plc.example >> /etc/hosts")
    machine.types(f"proconsul services add plc -external {device.address}:502", SLOW_S)
    machine.types("proconsul services add named -external plc.example:503 -check none", SLOW_S)
    assert who_calls(machine, f"{device.address}:502") == SYSTEM
    report = until_seen(machine, "proconsul status", "^[^!]*$")
    assert f"only root and system services may call {device.address}:502" in report
    assert "plc.example:503 is not guarded" in report

    _check_the_gateways_limit(machine, device)
    _check_nobody_poses_as_a_stopped_unit(machine)
    machine.types("proconsul services remove web", SLOW_S)
    assert "20000" not in machine.types("nft list ruleset")
    machine.types("apt-get remove -y proconsul", SLOW_S)
    assert "proconsul" not in machine.types("nft list tables")


def _check_the_gateways_limit(machine: Machine, other: Machine) -> None:
    """A new machine of the datacenter becomes exempt."""
    listing = "nft list chain inet proconsul_gateway limit_source"
    tracked = int(machine.types("cat /proc/sys/net/netfilter/nf_conntrack_max"))
    assert f"ct count over {min(25000, tracked // 4)} " in machine.types(listing)
    node = f'{{"Node": "m2", "Address": "{other.address}"}}'
    token = "X-Consul-Token: $(cat /etc/proconsul/tokens/management)"
    machine.types(f"curl -sf -X PUT -H \"{token}\" -d '{node}' localhost:8500/v1/catalog/register")
    machine.types("systemctl restart proconsul-firewall")
    until_seen(machine, listing, re.escape(f"{{ {machine.address}, {other.address} }} accept"))


def _check_nobody_poses_as_a_stopped_unit(machine: Machine) -> None:
    """The second call meets a full queue, and so a SYN cookie. A system user is the positive control."""
    machine.types("systemctl stop proconsul-sidecar@web proconsul", SLOW_S)
    for port in (8500, 20000):
        call = f"curl -s -m 2 -H 'X-Consul-Token: secret' 127.0.0.1:{port}"
        for user in (EVE, DAEMON):
            machine.types(f"{as_user(user)} {python(SQUAT, port)} > {port}.stolen &")
            until_seen(machine, f"ss -Hltn src :{port}", "LISTEN")
            machine.tries(f"{call}; {call}; kill $!; wait $!")
            assert ("secret" in machine.types(f"cat {port}.stolen")) == (user == DAEMON)
    assert "not permitted" in machine.tries(f"{as_user(EVE)} {python(ANSWER)}")[0]
    machine.types(f"{as_user(DAEMON)} {python(ANSWER)}")
    machine.types("systemctl start proconsul", SLOW_S)


def test_the_rules_hold_beside_other_firewalls_through_their_reloads_and_a_reboot(
    machines: list[Machine], packages: Path
) -> None:
    machine, _ = machines
    machine.types(f"cp -r {peers.debian_packages()}/ufw ..")
    install([machine], packages)
    machine.types(
        "DEBIAN_FRONTEND=noninteractive apt-get install -y /mnt/machines/ufw/*.deb", SLOW_S
    )
    set_up(machine, APP)
    accept = "iptables -I OUTPUT -o lo -j ACCEPT && iptables -t raw -I OUTPUT -j ACCEPT"
    reload = "iptables-save > saved && iptables -F && iptables-restore < saved"
    choose = "for name in iptables ip6tables; do update-alternatives --set $name /usr/sbin/$name-{}; done"
    for step in (
        accept,
        reload,
        "ufw logging off && ufw --force enable && systemctl enable ufw",
        "ufw reload",
        "reboot",
        f"ufw disable && {choose.format('legacy')} && {accept}",
        reload,
        "ufw --force enable && ufw reload",
        "reboot",
        f"ufw disable && {choose.format('nft')}",
        "nft flush ruleset && nft add table ip filter && nft add chain ip filter output"
        " '{ type filter hook output priority -500; counter accept; }'",
        "systemctl enable --now nftables",
        "systemctl reload nftables",
        "systemctl restart nftables",
        "reboot",
        # The operator saves all rules, ours too, and they are outdated at the next reload.
        f"{ADD_WEB} -allow-user user{EVE} && (echo flush ruleset; nft list ruleset) > /etc/nftables.conf"
        f" && {ADD_WEB} -allow-user user{ADMIN} && systemctl reload nftables",
        "systemctl stop nftables",
    ):
        if step == "reboot":
            reboot(machine)
        else:
            machine.types(step, SLOW_S)
        wait_for_rules(machine)
        until_seen(
            machine, f"nft list table inet proconsul_services | grep -c 'skuid.*{EVE}'", "^0$", 10
        )
        wait_for_calls(machine)
        assert who_calls(machine, UPSTREAM) == SYSTEM | {ADMIN, APP}, step
        assert who_calls(machine, "127.0.0.1:8080") == SYSTEM, step
    until_seen(machine, "proconsul status", "^[^!]*$")


def test_without_a_firewall_no_service_is_added_and_a_boot_closes_only_the_upstreams(
    machines: list[Machine], packages: Path
) -> None:
    machine, _ = machines
    install([machine], packages)
    set_up(machine, APP)
    machine.types(HIDE_NFT)
    add = "proconsul services add report -upstream api:20001"
    output, status = machine.tries(add, SLOW_S)
    assert (status, "nftables is not installed" in output) == (1, True)
    assert "report" not in machine.types("ls -R /etc/proconsul")
    machine.types(f"{add} -allow-user '*' && proconsul intention create report api", SLOW_S)

    reboot(machine)
    wait_for_calls(machine, "127.0.0.1:20001")  # It is an inbound call of `api`.
    until_seen(machine, "ss -Hltn src :20000", "LISTEN")
    assert who_calls(machine, UPSTREAM) == set()
    report, status = machine.tries("proconsul status")
    assert status == 1
    assert "its upstreams are closed" in report
    machine.types("systemctl stop proconsul-firewall", SLOW_S)
    for fault in ("rules could not be installed", "proconsul-firewall is not running"):
        until_seen(
            machine, "sleep 3; proconsul federation status | tr -s ' \\n' ' '", fault, SLOW_S
        )
    machine.types("systemctl start proconsul-firewall", SLOW_S)

    sidecar = machine.types("systemctl show -P MainPID proconsul-sidecar@web")
    machine.types(RETURN_NFT)
    wait_for_calls(machine)
    assert who_calls(machine, UPSTREAM) == SYSTEM | {ADMIN, APP}
    assert machine.types("systemctl show -P MainPID proconsul-sidecar@web") == sidecar
    until_seen(machine, "sleep 3; proconsul federation status && echo fine", "fine$", SLOW_S)
    machine.types("proconsul reset -force -yes", SLOW_S)
    assert "proconsul" not in machine.types("nft list tables")


def test_an_upgrade_keeps_the_old_chains_until_nftables_is_there(
    machines: list[Machine], packages: Path, tmp_path: Path
) -> None:
    machine, _ = machines
    boot([machine], packages, install_oldest(tmp_path / "oldest", packages))
    machine.types(HIDE_NFT)
    set_up(machine, DIRECTORY)
    before = SYSTEM | {ADMIN, HOMED, DIRECTORY}
    assert who_calls(machine, UPSTREAM) == before

    machine.types("apt-get install -y ./new/proconsul_*.deb && systemctl start proconsul", SLOW_S)
    for is_rebooted in (False, True):
        if is_rebooted:
            reboot(machine)
        else:
            machine.types("systemctl restart 'proconsul-sidecar@*'", SLOW_S)
        wait_for_calls(machine)
        assert who_calls(machine, UPSTREAM) == before
        until_seen(machine, "proconsul status; echo $?", "from before the upgrade.*\n0$", SLOW_S)

    machine.types(f"{RETURN_NFT} && proconsul services firewall")
    assert who_calls(machine, UPSTREAM) == before - {HOMED}
    assert "PROCONSUL" not in machine.types("iptables -S; ip6tables -S; ls -R /etc/proconsul")
    until_seen(machine, "proconsul status", "^[^!]*$")
