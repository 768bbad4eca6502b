"""`connect redirect-traffic` refuses IPv6, between two real network namespaces."""

import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from proconsul.cli.main import main
from tests.support import peers

pytestmark = [pytest.mark.netns, pytest.mark.ci]
GUIDE = Path(__file__).parents[2] / "docs/how-to/proxies.md"
PROXY_USER = 7
SERVER = """
import select, socket
ports = (22, 80, 443, 15001, 20000)
servers = [socket.create_server(("", port), family=socket.AF_INET6, dualstack_ipv6=True) for port in ports]
print(flush=True)
while True:
    for server in select.select(servers, [], [])[0]:
        with server.accept()[0] as connection:
            connection.sendall(b"%d" % server.getsockname()[1])
"""
CLIENT = """
import encodings.idna, os, socket, sys
def repeated_packets():
    names, values = (line.split() for line in open("/proc/net/snmp") if line.startswith("Tcp:"))
    return values[names.index("RetransSegs")]
before = repeated_packets()
os.setuid(int(sys.argv[3]))
try:
    print(socket.create_connection(sys.argv[1:3], 10).recv(9).decode())
except ConnectionRefusedError:
    print("refused" if repeated_packets() == before else "refused after a timeout")
"""


class Namespace:
    """It has servers that respond with their port. Those on 15001 and 20000 stand for the sidecar."""

    def __init__(self, stack: ExitStack) -> None:
        argv = ["unshare", "--net", sys.executable, "-ISc", SERVER]
        process = stack.enter_context(subprocess.Popen(argv, stdout=subprocess.PIPE))
        stack.callback(process.kill)
        assert process.stdout
        assert process.stdout.readline()
        self.pid = process.pid
        self._path = f"/proc/{self.pid}/ns/net"

    def _run(self, *argv: str) -> str:
        return subprocess.check_output(["nsenter", f"--net={self._path}", *argv], text=True).strip()

    def shell(self, script: str) -> str:
        return self._run("/bin/sh", "-ec", script)

    def call(self, host: str, port: int, user: int = 1000) -> str:
        return self._run(sys.executable, "-ISc", CLIENT, host, str(port), str(user))

    def redirect(self, *excluded: str) -> int:
        flags = [f"-netns={self._path}", f"-proxy-uid={PROXY_USER}", "-proxy-inbound-port=20000"]
        flags += [f"-exclude-{flag}" for flag in excluded]
        return main(["connect", "redirect-traffic", *flags])


@pytest.fixture
def pair() -> Iterator[tuple[Namespace, Namespace]]:
    """The addresses of the first end in 1, and those of the second in 2."""
    peers.namespaces()
    with ExitStack() as stack:
        home = Namespace(stack)
        other = Namespace(stack)
        home.shell(f"ip link add eth0 type veth peer name eth0 netns {other.pid}")
        for number, namespace in enumerate((home, other), 1):
            namespace.shell(f"""
                ip address add 192.0.2.{number}/24 dev eth0
                for net in fd00 fd01 fe80; do ip address add $net::{number}/64 dev eth0 nodad; done
                ip link set lo up
                ip link set eth0 up
            """)
        assert home.call("fd00::2", 80) == other.call("fd00::1", 80) == "80"
        yield home, other


def test_ipv6_is_refused_immediately_unless_it_is_excluded(
    pair: tuple[Namespace, Namespace],
) -> None:
    home, other = pair
    accept_all = "ip6tables -I INPUT -j ACCEPT; ip6tables -I OUTPUT -j ACCEPT"
    home.shell(accept_all)
    assert home.redirect() == 0
    for host in ("fd00::{}", "fe80::{}%eth0"):
        assert home.call(host.format(2), 80) == "refused"
        assert other.call(host.format(1), 80) == "refused"
    assert home.call("192.0.2.2", 80) == home.call("::ffff:192.0.2.2", 80) == "15001"
    assert other.call("192.0.2.1", 80) == other.call("fd00::1", 20000) == "20000"
    assert home.call("::1", 80) == home.call("fd00::2", 80, PROXY_USER) == "80"

    def excluded_calls() -> list[str]:
        outbound = [("fd00::2", 80, 8), ("fd01::2", 80, 1000), ("fd00::2", 443, 1000)]
        return [*(home.call(*call) for call in outbound), other.call("fd00::1", 22)]

    home.shell(f"{accept_all}; ip neighbour flush all")
    excluded = "uid=8", "outbound-cidr=fd01::/64", "outbound-port=440:450", "inbound-port=22"
    assert home.redirect(*excluded) == 0
    assert excluded_calls() == ["80", "80", "443", "22"]
    assert home.call("fd00::2", 22) == other.call("fd01::1", 443) == "refused"
    assert home.redirect() == 0
    assert excluded_calls() == ["refused"] * 4
    assert home.shell("ip6tables -S").count("-j CONSUL_PROXY") == 3

    home.shell(re.findall(r"for chain in .*?done", GUIDE.read_text(), re.DOTALL)[0])
    assert (
        home.call("fd00::2", 80) == other.call("fd00::1", 80) == home.call("192.0.2.2", 80) == "80"
    )


def test_a_machine_without_ip6tables_has_to_turn_ipv6_off(
    pair: tuple[Namespace, Namespace], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    home, _ = pair
    for name in ("nsenter", "iptables-save", "iptables-restore"):
        (tmp_path / name).symlink_to(shutil.which(name) or name)
    monkeypatch.setenv("PATH", str(tmp_path))
    for interface in ("eth0", "all"):
        assert home.redirect() == 1
        assert home.call("192.0.2.2", 80) == "80"
        home.shell(f"echo 1 > /proc/sys/net/ipv6/conf/{interface}/disable_ipv6")
    assert home.redirect() == 0
    assert home.call("192.0.2.2", 80) == "15001"
