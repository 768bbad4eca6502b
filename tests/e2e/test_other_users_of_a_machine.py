"""What a login user without a token reaches on a machine: in a container with systemd, and in a namespace."""

import sys
from pathlib import Path

import pytest

from proconsul.host.services import definition
from proconsul.host.services.definition import DeclaredUpstream, Definition
from tests.e2e.bare_machines import SLOW_S, install, packages, reboot
from tests.e2e.setup_federation import Node
from tests.e2e.test_dial_from_a_client import ECHO, _add
from tests.e2e.typed_machines import Machine, some_machines, until_seen
from tests.support import peers

__all__ = ["packages"]

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(1500)]

SERVE = "python3 -um http.server -b 127.0.0.1"
USERS = ("root", "daemon", "nobody", "admin", "app", "ada", "eve")
PORT = "127.0.0.1:20000"
NAME = "api.mesh.consul:8080"
SQUAT = """python3 -c '
import socket
server = socket.create_server(("127.0.0.1", {port}), backlog=0)
print(server.accept()[0].recv(999), flush=True)
' > {port}.stolen &"""
ANSWER = """python3 -c '
import socket
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(("127.0.0.1", 8600))
server.sendto(b"forged", ("127.0.0.1", 9))
'"""


def as_user(name: str) -> str:
    return f"setpriv --reuid {name}"


def callers(machine: Machine, address: str) -> set[str]:
    command = f"curl -sf -m 5 -o /dev/null {address}"
    return {name for name in USERS if not machine.tries(f"{as_user(name)} {command}")[1]}


def test_the_firewall_keeps_login_users_from_upstreams_and_from_the_agents_place(
    tmp_path: Path, packages: Path
) -> None:
    with some_machines(tmp_path, [1]) as (machine,):
        install([machine], packages)
        machine.types("hostname m1; proconsul setup -role server", SLOW_S)
        machine.types("for user in admin app ada eve; do useradd $user; done")
        machine.types("iptables -A OUTPUT -o lo -j ACCEPT")
        machine.types(f"systemd-run {SERVE} 8080; systemd-run --uid app {SERVE} 3000")
        until_seen(machine, "curl -s localhost:8080 localhost:3000 | grep -c '<title>'", "2")
        machine.types("proconsul services add api -port 8080", SLOW_S)
        add = "proconsul services add web"
        output = machine.types(f"SUDO_UID=$(id -u admin) {add} -port 3000 -upstream api", SLOW_S)
        assert "only root, admin, app and system services may call" in output
        machine.types("proconsul intention create web api")
        until_seen(machine, f"curl -s {PORT}", "<title>")
        assert (
            callers(machine, PORT) == callers(machine, NAME) == {"root", "daemon", "admin", "app"}
        )
        assert callers(machine, "127.0.0.1:3000") == {"root", "daemon", "admin", "app"}
        assert callers(machine, "127.0.0.1:8080") == {"root", "daemon"}
        machine.types(f"systemd-run --wait -p DynamicUser=yes curl -sf {PORT}")
        assert "only root, admin, app and system" in until_seen(
            machine, "proconsul status", "^[^!]*$"
        )

        machine.types(f"{add} -allow-user ada", SLOW_S)
        allowed = {"root", "daemon", "ada", "app"}
        assert callers(machine, PORT) == allowed
        machine.types("iptables -F")
        assert callers(machine, PORT) == set(USERS)
        report, status = machine.tries("proconsul status")
        assert status == 1
        assert "proconsul services firewall" in report
        machine.types("proconsul services firewall && proconsul status")
        assert callers(machine, PORT) == allowed

        _check_nobody_poses_as_a_stopped_unit(machine)
        machine.types("iptables -F && iptables -X")  # The namespace outlives the container.
        reboot(machine)
        machine.types(f"systemd-run {SERVE} 8080")
        until_seen(machine, f"curl -s {PORT}", "<title>", SLOW_S)
        assert callers(machine, PORT) == allowed
        assert "--sport 8500" in machine.types("iptables -S")

        machine.types("proconsul services remove web", SLOW_S)
        assert "20000" not in machine.types("iptables -S")
        machine.types("mv /usr/sbin/iptables /root")
        assert "every local user can call" in machine.types(f"{add} -upstream api", SLOW_S)
        until_seen(machine, "proconsul status; echo status $?", "iptables does not work.*status 0")
        machine.types("mv /root/iptables /usr/sbin; proconsul services firewall")
        machine.types("apt-get remove -y proconsul", SLOW_S)
        assert "port" not in machine.types("iptables -S")


def _check_nobody_poses_as_a_stopped_unit(machine: Machine) -> None:
    """The second call meets a full queue, and so a SYN cookie. A system user is the positive control."""
    machine.types("systemctl stop proconsul-sidecar@web proconsul", SLOW_S)
    for port in (8500, 20000):
        call = f"curl -s -m 2 -H 'X-Consul-Token: secret' 127.0.0.1:{port}"
        for user in ("eve", "daemon"):
            machine.types(f"{as_user(user)} {SQUAT.format(port=port)}")
            until_seen(machine, f"ss -Hltn src :{port}", "LISTEN")
            machine.tries(f"{call}; {call}; kill $!; wait")
            assert ("secret" in machine.types(f"cat {port}.stolen")) == (user == "daemon")
    assert "not permitted" in machine.tries(f"{as_user('eve')} {ANSWER}")[0]
    machine.types(f"{as_user('daemon')} {ANSWER}")


def test_a_name_with_another_port_does_not_lead_to_this_machine(tmp_path: Path) -> None:
    peers.namespaces()
    db = DeclaredUpstream("db", "", 20000, aliases=(("127.128.0.1", 5433),))
    web = Definition("web", "web", port=0, check_path="", upstreams=(db,))
    definition.path_of(tmp_path, "web").write_text(definition.encode(web.document()))
    (tmp_path / "tokens").mkdir()
    enforce = "from proconsul.host.services.callers import *; enforce(Path())"
    with some_machines(tmp_path, [1]) as (shell,):
        for port in (5432, 5433):
            shell.types(f"python3 -m http.server {port} > /dev/null 2>&1 &")
            until_seen(shell, f"curl -s 127.128.0.1:{port}", "<title>")
        shell.types(f"(cd {tmp_path} && {sys.executable} -c '{enforce}')")
        assert shell.tries("curl -s 127.128.0.1:5432")[1] == 7  # The connection is refused.
        shell.types("curl -sf 127.128.0.1:5433 && curl -sf 127.0.0.1:5432")


def test_a_colleague_cannot_call_through_a_persons_proxy(tmp_path: Path) -> None:
    peers.namespaces()
    with some_machines(tmp_path, [1]) as (shell,):
        hub = Node(shell, "dc1", "s1", "server")
        shell.types(f"PATH={Path(peers.envoy()).parent}:$PATH")
        assert not hub.set_up()
        hub.run("export CONSUL_HTTP_TOKEN=$(cat own/config/tokens/management)")
        hub.until("proconsul people add -role dial ada > ada.token")
        hub.run(f"{ECHO} > echo.log 2>&1 &")
        _add(hub, "ssh -port 2222 -protocol tcp")
        hub.run("proconsul intention create people ssh")
        proxy = "proconsul connect proxy -service people"
        hub.run(f"{proxy} -token-file ada.token -upstream ssh:5001 > ada.log 2>&1 &")
        hub.run(f"{proxy} -upstream ssh:5002 > service.log 2>&1 &")

        def call(user: str, port: int) -> str:
            script = f"exec 8<> /dev/tcp/127.0.0.1/{port}; echo hello >&8; head -1 <&8"
            return f"{as_user(user)} bash -c '{script}'"

        hub.until(call("root", 5001), "hello")
        hub.until(call("nobody", 5002), "hello")
        assert "hello" not in shell.tries(call("nobody", 5001))[0]
        assert "The caller has the user ID 65534" in hub.run("cat ada.log")
