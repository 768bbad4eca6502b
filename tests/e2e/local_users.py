"""Commands by which the users of a machine call its ports, and the machine's containers."""

import shlex
from collections.abc import Iterable

from tests.e2e.typed_machines import Machine

ROOT = 0
DAEMON = 1
DYNAMIC = 61200
HOMED = 60100
NOBODY = 65534
SUBORDINATE = 100000
DIRECTORY = 1234401107
"""An ID as Active Directory or FreeIPA gives it."""
CONTAINER = "172.18.0.2"
BRIDGE = "172.18.0.1"
IN_CONTAINER = "nsenter --net --target $container"
_CALL = """
import os, socket, sys
host, port, *users = sys.argv[1:]
for user in map(int, users):
    os.setresuid(user, user, 0)
    try:
        with socket.create_connection((host.encode(), port), 5) as connection:
            connection.sendall(b"GET / HTTP/1.1\\r\\nHost: a\\r\\n\\r\\n")
            if connection.recv(12).endswith(b" 200"):
                print(user)
    except ConnectionError:
        pass
    os.setresuid(0, 0, 0)
"""
_SERVE = """
import socket, sys
family = socket.AF_INET6 if ":" in sys.argv[1] else socket.AF_INET
server = socket.create_server((sys.argv[1], int(sys.argv[2])), family=family)
while True:
    with server.accept()[0] as connection:
        try:
            while connection.recv(999):
                connection.sendall(b"HTTP/1.1 200 OK\\r\\nContent-Length: 0\\r\\n\\r\\n")
        except OSError:
            pass
"""


def python(script: str, *arguments: object) -> str:
    """Returns the command that runs a script."""
    return shlex.join(["python3", "-ISc", script, *map(str, arguments)])


def callers(machine: Machine, address: str, users: Iterable[int], prefix: str = "") -> set[int]:
    """Returns the users whose HTTP request succeeds. A caller that hangs fails the test."""
    host, _, port = address.rpartition(":")
    return set(map(int, machine.types(f"{prefix} {python(_CALL, host, port, *users)}").split()))


def serve(machine: Machine, address: str, prefix: str = "") -> str:
    """Starts a server for one connection at a time, and returns its process ID once it listens."""
    host, _, port = address.rpartition(":")
    process = machine.types(f"{prefix} {python(_SERVE, host, port)} &> /dev/null & echo $!")
    tool = prefix if prefix == IN_CONTAINER else ""
    machine.types(f"until {tool} ss -Hltnp src :{port} | grep -q pid=$!,; do sleep 0.05; done")
    return process.split()[-1]


def add_container(machine: Machine) -> None:
    """Gives the machine a network namespace at `CONTAINER`, as Docker does without its proxy."""
    machine.types("unshare --net sleep infinity &> /dev/null & container=$!")
    machine.types("while [ /proc/$container/ns/net -ef /proc/self/ns/net ]; do sleep 0.05; done")
    machine.types(
        "ip link add docker0 type veth peer name eth0 netns $container"
        f" && ip address add {BRIDGE}/24 dev docker0 && ip link set docker0 up"
        f" && {IN_CONTAINER} ip address add {CONTAINER}/24 dev eth0"
        f" && {IN_CONTAINER} ip link set eth0 up"
        " && echo 1 > /proc/sys/net/ipv4/conf/docker0/route_localnet"
    )


def publish(machine: Machine, port: int, target: int) -> None:
    """Leads a port on loopback to a port of the container."""
    machine.types(
        f"iptables -t nat -A OUTPUT -d 127.0.0.1 -p tcp --dport {port} -j DNAT --to {CONTAINER}:{target}"
        " && iptables -t nat -A POSTROUTING -s 127.0.0.1 -o docker0 -j MASQUERADE"
    )
