"""The README's application, from the package and under real systemd, while its machines change."""

import re
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path

import pytest

from tests.e2e.bare_machines import (
    NEW,
    ROOT,
    SLOW_S,
    install,
    package_steps,
    packages,
    power_off,
    power_on,
    reboot,
    steps_of,
)
from tests.e2e.typed_machines import Machine, only_gateways, some_machines, until_seen

__all__ = ["packages"]

pytestmark = [pytest.mark.peer, pytest.mark.timeout(900), pytest.mark.ci]

_BLOCKS = re.findall(r"(?s)```sh\n(.*?)```", (ROOT / "README.md").read_text(encoding="utf-8"))
FOUND, JOIN, ADD_API, ADD_WEB, CALL = (
    part.strip() for block in _BLOCKS[:2] for part in block.split("\n\n")
)
INVITE_APP1 = "proconsul federation invite dc2 -role client -service api"
JOIN_APP1 = "proconsul setup -join - -node app1"
CALL_BY_PORT = "curl -s localhost:20000/health"
STEPS = steps_of("how-to/machines.md") | package_steps()
HEAL_S = 120.0
ENVOYS = ("proconsul-gateway", "proconsul-sidecar@web")
AGENT_SOCKETS = "/var/lib/proconsul-sockets/agent"
AS_NOBODY = "setpriv --reuid nobody --regid nogroup --clear-groups"
WITHOUT_FIREWALL = "systemctl stop proconsul-firewall; nft flush table inet proconsul_agent"
APPLICATION = """mkdir -p /srv/www && echo {text} > /srv/www/health
cat > /etc/systemd/system/application.service <<END
[Service]
ExecStart=/usr/lib/proconsul/bin/python -Bm http.server -b 127.0.0.1 -d /srv/www {port}
[Install]
WantedBy=multi-user.target
END
systemctl enable --now application"""


@pytest.fixture
def machines(tmp_path: Path, packages: Path) -> Iterator[list[Machine]]:
    """After the README, `web` on m1 in dc1 calls `api` on m2 in dc2. m3 and m4 are spare machines there."""
    with some_machines(tmp_path, range(1, 5), only_gateways((1, 11), (2, 3, 4, 12))) as found:
        install(found, packages)
        follow_readme(found)
        yield found


def follow_readme(machines: list[Machine]) -> None:
    """Types the README's commands on the first two machines, and waits until its call works."""
    first, second, *_ = machines
    _start_applications(machines)
    _join(second, JOIN, first.types(FOUND, SLOW_S))
    second.types(ADD_API, SLOW_S)
    assert "web reaches api at 127.0.0.1:20000" in first.types(ADD_WEB, SLOW_S)
    _until_works(first, second)


def _start_applications(machines: list[Machine]) -> None:
    for machine in machines:
        name = f"m{machine.number}"
        port = 3000 if machine is machines[0] else 8080
        machine.types(
            f"hostname {name}; ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf"
        )
        machine.types(APPLICATION.format(text=name, port=port))


def _join(machine: Machine, command: str, invitation: str) -> None:
    (line,) = re.findall(r"proconsul1_\S+", invitation)
    machine.types(f"{command.strip()} <<< {line}", SLOW_S)


def _until_works(caller: Machine, called: Machine, call: str = CALL) -> None:
    until_seen(caller, f"{call} -m 3", f"^m{called.number}$", HEAL_S)
    for machine in (caller, called):
        until_seen(machine, "proconsul status", "Everything works", HEAL_S)
    until_seen(called, "getent hosts api.service.consul", f"^{called.address} ")


def _boot_with_new_address(machine: Machine) -> None:
    power_off(machine)
    machine.address = f"10.9.0.1{machine.number}"
    machine.types(f"ip -4 address flush dev lan && ip address add {machine.address}/24 dev lan")
    power_on(machine)


def _upgrade(machine: Machine) -> None:
    """The agent runs and answers until all files are replaced, and Envoys keep running."""
    pids = "systemctl show -P MainPID proconsul-gateway 'proconsul-sidecar@*' | sort"
    envoys = machine.types(pids)
    agent = machine.types("systemctl show -P MainPID proconsul")
    machine.types("dpkg --unpack new/proconsul_*.deb", SLOW_S)
    assert machine.types("systemctl show -P MainPID proconsul") == agent
    assert NEW not in machine.types("proconsul status; getent hosts consul.service.consul")
    machine.types("dpkg --configure proconsul", SLOW_S)
    until_seen(machine, "proconsul status", f"proconsul {NEW}", HEAL_S)
    assert machine.types(pids) == envoys
    machine.types("systemctl is-active proconsul-firewall")


def test_the_call_of_the_readme_works_after_each_change(machines: list[Machine]) -> None:
    first, second, third, fourth = machines
    assert second.tries("test -e /etc/proconsul/tokens/management")[1] == 1
    _check_dry_run(first)
    _check_sidecars(first)
    _check_no_local_user_takes_over_an_envoy(first)
    first.types("grep -v mesh /etc/hosts > others; cat others > /etc/hosts")  # as cloud-init does
    assert "/etc/hosts lacks api.mesh.consul" in first.tries("proconsul status")[0]
    reboot(first)
    _until_works(first, second)
    _boot_with_new_address(second)
    _until_works(first, second)

    second.types("proconsul services remove api")
    _join(third, JOIN_APP1, first.types(INVITE_APP1))
    third.types(ADD_API, SLOW_S)
    _until_works(first, third)
    power_off(third)
    until_seen(first, "proconsul status", "app1 is listed, but is not alive", HEAL_S)
    join, restore = STEPS["replace"].strip().splitlines()
    _join(fourth, join, first.types(STEPS["invite_replacement"]))
    assert re.search(r"! +Service api +is missing", fourth.tries("proconsul status")[0])
    assert "api is in the mesh" in fourth.types(f"{restore} < /dev/null", SLOW_S)
    _until_works(first, fourth)

    _join(fourth, STEPS["add_role"], first.types(STEPS["invite_role"]))
    assert "proconsul-gateway is active" in fourth.tries("proconsul status")[0]
    _until_works(first, fourth)
    _upgrade(first)
    _until_works(first, fourth)
    _check_systemd(first)


def _check_dry_run(machine: Machine) -> None:
    observe = (
        "find /etc/proconsul /etc/systemd/system -printf '%p %C@\\n' | sort;"
        " systemctl show -P MainPID proconsul proconsul-gateway; proconsul federation invitations | wc -l"
    )
    before = machine.types(observe)
    assert "tokens/gateway" in before
    assert "Stop and disable the unit proconsul-gateway" in machine.types(STEPS["dry_run"])
    assert machine.types(observe) == before


def _check_sidecars(machine: Machine) -> None:
    """A second sidecar gets its own ports and user, and leaves nothing behind."""
    name = "a-name-that-is-too-long-for-a-user"
    machine.types("systemd-run -u open python3 -m http.server -d /srv/www 7000")
    until_seen(machine, "curl -s localhost:7000/health", "m1")
    added = machine.types(f"proconsul services add {name} -port 7000 -upstream web", SLOW_S)
    assert re.search(r"(?s)web at 127.0.0.1:20001.*also listens on (0.0.0.0|::),", added)
    own, other = (
        machine.types(f"stat -c %u /proc/$(systemctl show -P MainPID proconsul-sidecar@{service})")
        for service in (name, "web")
    )
    assert len({own, other, "0"}) == 3
    secrets = "/etc/proconsul /var/{lib,backups}/proconsul /run/proconsul-sidecar-web"
    assert not machine.types(
        f"find {secrets} -exec setpriv --reuid {own} --regid {own} --clear-groups test -r {{}} ';' -print"
    )
    admin = "-envoy-admin-endpoint unix:///run/proconsul-sidecar-web/admin.sock"
    assert "api" in machine.types(f"proconsul troubleshoot upstreams {admin}")
    machine.types(f"proconsul services remove {name}")
    assert not machine.types(f"find /etc /var/lib/proconsul -name '*{name}*'; ss -Hltn src :20001")
    assert name not in machine.types("systemctl --all; proconsul acl token list")


def _check_no_local_user_takes_over_an_envoy(
    machine: Machine, name_ports: tuple[str, ...] = ("8080",)
) -> None:
    sockets = {
        "/run/proconsul-gateway/admin.sock": {"root", "proconsul-gateway"},
        "/run/proconsul-sidecar-web/admin.sock": {"root", "proconsul-sidecar@web"},
        f"{AGENT_SOCKETS}/proconsul-http.sock": {"root", "proconsul", *ENVOYS},
    }
    users = {"root": "", "nobody": AS_NOBODY}
    users |= {unit: _as_user_of(machine, unit) for unit in ("proconsul", *ENVOYS)}

    def allowed(command: str) -> set[str]:
        return {name for name, user in users.items() if not machine.tries(f"{user} {command}")[1]}

    for path, wanted in sockets.items():
        assert allowed(f"curl -s --unix-socket {path} localhost/ready") == wanted
    assert allowed(f"test -w {AGENT_SOCKETS}") == {"root", "proconsul"}
    ports = re.findall(r":(\d+) ", machine.types("ss -Hltnp | grep envoy"))
    assert set(ports) == {"8443", "20000", "21000", *name_ports}

    assert allowed(f"{CALL_BY_PORT} -m 3") == users.keys() - {"nobody"}

    machine.types("systemctl stop proconsul")
    machine.types(f"{AS_NOBODY} python3 -um http.server -b 127.0.0.1 8502 &> squatted &")
    until_seen(machine, "ss -Hltn src :8502", "LISTEN")
    assert machine.tries("curl -s -m 1 localhost:8502")[1] != 0
    machine.types(WITHOUT_FIREWALL)
    until_seen(machine, "curl -s localhost:8502/control; cat squatted", "GET /control")
    seen = machine.types("cat squatted")
    machine.types(f"systemctl start proconsul && systemctl restart {ENVOYS[1]}")
    machine.types(WITHOUT_FIREWALL)
    until_seen(machine, f"{CALL_BY_PORT} -m 3", "^m2$", HEAL_S)
    assert re.search(
        "! +Port 8502 +is held by the user 65534", machine.tries("proconsul status")[0]
    )
    assert machine.types("cat squatted") == seen
    assert "HTTP/2" not in seen
    machine.types("kill $!; wait; systemctl start proconsul-firewall")


def _as_user_of(machine: Machine, unit: str) -> str:
    status = machine.types(f"cat /proc/$(systemctl show -P MainPID {unit})/status")
    rows = dict(re.findall(r"(?m)^(\w+):(.*)", status))
    uid = rows["Uid"].split()[0]
    gid = rows["Gid"].split()[0]
    return (
        f"setpriv --reuid {uid} --regid {gid} --groups {','.join([gid, *rows['Groups'].split()])}"
    )


def _check_systemd(machine: Machine) -> None:
    """Covers reloads, the journal, a dead address to join, stopped agents, and the host's DNS."""
    machine.types("echo 'ports {' > /etc/proconsul/local.hcl")
    assert machine.tries("systemctl reload proconsul")[1] != 0
    machine.types("""echo 'retry_join = ["10.9.0.11"]' > /etc/proconsul/local.hcl""")
    machine.types("systemctl reload proconsul")
    machine.types("rm /run/systemd/system/proconsul.service.d/log.conf; systemctl daemon-reload")
    machine.types(
        "systemctl stop proconsul && systemctl restart proconsul-gateway proconsul-sidecar@web"
    )
    assert "its unit is inactive" in machine.tries("proconsul status")[0]
    _check_no_token_goes_to_an_impostor(machine)
    machine.types("systemctl start proconsul")
    assert "[INFO]" not in until_seen(
        machine, "journalctl -u proconsul -p warning", r"\[WARN\].*Join"
    )

    machine.types("systemctl restart systemd-resolved")
    until_seen(machine, "getent hosts m1.node.consul", machine.address)
    assert "No appropriate name servers" in machine.tries("resolvectl query other.example")[0]
    machine.types("proconsul setup -host-dns=false && proconsul setup", SLOW_S)
    assert machine.tries("ip link show proconsul0 || getent hosts m1.node.consul")[1] != 0


def _check_no_token_goes_to_an_impostor(machine: Machine) -> None:
    listen = (
        "import socket; print(socket.create_server(('127.0.0.1', 8500)).accept()[0].recv(9999))"
    )
    machine.types(f'setpriv --reuid nobody python3 -c "{listen}" > stolen &')
    until_seen(machine, "ss -Hltn src :8500", "LISTEN")
    machine.types(f"systemctl restart {' '.join(ENVOYS)}; {WITHOUT_FIREWALL}")
    assert "no token was sent" in machine.tries("CONSUL_HTTP_TOKEN=own proconsul members")[0]
    stolen = machine.types("proconsul status; proconsul members; wait; cat stolen")
    assert "GET /v1/agent/members" in stolen
    assert "X-Consul-Token" not in stolen


@pytest.mark.nightly
def test_a_boot_script_replaces_the_only_machine_of_a_site(machines: list[Machine]) -> None:
    first, second, third, _ = machines
    invite = "proconsul federation invite -replace m2 dc2"
    until_seen(first, f"{invite} 2>&1", "services add api", HEAL_S)
    power_off(second)
    (line,) = re.findall(r"proconsul1_\S+", first.types(invite))
    third.types(f"mkdir -p /root; echo {line} > /root/invitation")
    assert "api is in the mesh" in third.types(f"({STEPS['boot_script']}) < /dev/null", SLOW_S)
    _until_works(first, third)

    assert "federation remove" in third.types(f"{STEPS['reset'].strip()} -yes", SLOW_S)
    assert "proconsul" not in third.types("systemctl list-units -t service --state=active")
    third.types("proconsul setup -role server -datacenter other && proconsul status", SLOW_S)


@pytest.mark.nightly
def test_the_call_also_outlasts_power_cuts_and_the_loss_of_the_only_server(
    machines: list[Machine],
) -> None:
    first, second, third, fourth = machines
    for is_clean in (True, False):
        reboot(first, second, is_clean=is_clean)
        _until_works(first, second)
    _boot_with_new_address(first)
    _until_works(first, second)

    power_off(second)
    until_seen(first, "proconsul members -wan -status failed", "m2.dc2", HEAL_S)
    _join(third, f"{JOIN} -node m2 -start-empty", first.types(FOUND, SLOW_S))
    third.types(ADD_API, SLOW_S)
    _until_works(first, third)

    _join(fourth, JOIN_APP1, first.types(INVITE_APP1))
    for machine, roles in ((fourth, "server,gateway"), (third, "client")):
        invitation = first.types(f"proconsul federation invite dc2 -role {roles}")
        _join(machine, f"proconsul setup -join - -role {roles}", invitation)
        until_seen(
            first,
            "proconsul operator raft list-peers -datacenter dc2",
            r"app1 [^\n]* true ",
            HEAL_S,
        )
        _until_works(first, third)
    first.types(STEPS["wan_address"].replace("198.51.100.7", first.address), SLOW_S)
    first.types("proconsul keyring -rotate")
    for machine in (first, fourth, third):
        print(f"DNS on m{machine.number} was down for {_upgrade_under_lookups(machine):.1f} s")
        _until_works(first, third)
    reboot(first, third, fourth)
    _until_works(first, third)


def _upgrade_under_lookups(machine: Machine) -> float:
    """Returns the longest time between two answers, in seconds."""
    lookup = "timeout 0.3 getent hosts consul.service.consul > /dev/null && date +%s.%N"
    machine.types(f"while sleep 0.1; do {lookup}; done > answered &")
    machine.types(STEPS["upgrade"], SLOW_S)
    until_seen(machine, "proconsul status", f"proconsul {NEW}.*Everything works", HEAL_S)
    times = re.findall(r"(?m)^[\d.]+$", machine.types("sleep 1; kill $!; cat answered"))
    return max(float(later) - float(earlier) for earlier, later in pairwise(times))
