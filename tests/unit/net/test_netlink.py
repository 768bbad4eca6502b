"""What the kernel reports about listeners and about changes of the network."""

import socket
import subprocess
import sys
from contextlib import closing

import pytest

from proconsul.net.netlink import ListenerLookup

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has netlink")


@pytest.mark.parametrize(
    ("host", "is_dual"),
    [("127.0.0.1", False), ("127.0.0.2", False), ("::1", False), ("::ffff:127.0.0.1", True)],
)
def test_a_listener_counts_until_it_closes_although_its_connections_stay(
    host: str, *, is_dual: bool
) -> None:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with (
        closing(ListenerLookup(["127.0.0.1", "::1", "127.0.0.2", ""])) as lookup,
        socket.create_server((host, 0), family=family, dualstack_ipv6=is_dual) as server,
        socket.create_connection(server.getsockname()[:2]),
        server.accept()[0],
    ):
        port = server.getsockname()[1]
        assert lookup.listens(port)
        server.close()
        assert not lookup.listens(port)


@pytest.mark.parametrize("port", [-1, 65536, 1 << 40])
def test_a_registered_port_that_cannot_exist_has_no_listener(port: int) -> None:
    with closing(ListenerLookup(["127.0.0.1"])) as lookup:
        assert not lookup.listens(port)


def in_namespace(script: str) -> str:
    start = 'ip link set lo up; exec "$0" -c "$1"'
    argv = ["unshare", "--net", "sh", "-ec", start, sys.executable, script]
    return subprocess.check_output(argv, text=True, timeout=60).strip()


@pytest.mark.ci
@pytest.mark.netns
def test_a_listener_at_all_addresses_counts() -> None:
    script = """
import socket
from proconsul.net.netlink import ListenerLookup
servers = [
    socket.create_server(("0.0.0.0", 1)),
    socket.create_server(("::", 2), family=socket.AF_INET6),
    socket.create_server(("::", 3), family=socket.AF_INET6, dualstack_ipv6=True),
    socket.create_server(("0.0.0.0", 4), reuse_port=True),
]
print(*filter(ListenerLookup(["127.0.0.1", "::1"]).listens, range(1, 6)))
"""
    assert in_namespace(script) == "1 2 3 4"


@pytest.mark.ci
@pytest.mark.netns
def test_a_listener_that_is_bound_to_the_interface_of_an_address_counts() -> None:
    script = """
import socket, subprocess
from proconsul.net.netlink import ListenerLookup
for change in (
    "link add eth0 up type veth peer name eth1",
    "link set eth1 up",
    "address add 10.0.0.1 peer 10.0.0.2 dev eth0",
    "address add fd00::1/64 dev eth0 nodad",
):
    subprocess.run(["ip", *change.split()], check=True)
servers = []
for port, host in enumerate(("10.0.0.1", "0.0.0.0", "fd00::1"), start=1):
    servers.append(server := socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET))
    server.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"eth0")
    server.bind((host, port))
    server.listen()
print(*filter(ListenerLookup(["127.0.0.1", "10.0.0.1", "fd00::1"]).listens, range(1, 5)))
"""
    assert in_namespace(script) == "1 2 3"


@pytest.mark.ci
@pytest.mark.netns
def test_the_bridges_are_listed_again_after_each_change() -> None:
    script = """
import asyncio, subprocess, types, uvloop
from proconsul.mesh.proxycfg import host

async def main():
    host.BRIDGES_PAUSE_S = 0
    query = types.SimpleNamespace(value=None)
    query.value = await host._container_networks(query)

    async def compute(call):
        listed.put_nowait(None)
        return call()

    host.compute = compute
    subprocess.run("ip link add docker0 up type bridge".split(), check=True)
    subprocess.run("ip link add up master docker0 type veth".split(), check=True)
    for change in (
        "address add 172.17.0.1/16 dev docker0",
        "route add 10.0.0.0/8 via 172.17.0.2",
        "route del 10.0.0.0/8",
        "link del docker0",
    ):
        listed = asyncio.Queue()
        task = asyncio.create_task(host._container_networks(query))
        await listed.get()
        subprocess.run(["ip", *change.split()], check=True)
        query.value = await task
        print(len(query.value), end="")

uvloop.run(main())
"""
    assert in_namespace(script) == "1010"


@pytest.mark.ci
@pytest.mark.netns
def test_the_bridges_are_still_followed_after_the_kernel_has_dropped_messages() -> None:
    script = """
import asyncio, subprocess, types, uvloop
from proconsul.mesh.proxycfg import host

def ip(*changes):
    subprocess.run(["ip", "-batch", "-"], input="\\n".join(changes), text=True, check=True)

async def main():
    listed = asyncio.Queue()

    async def compute(call):
        listed.put_nowait(None)
        return call()

    host.BRIDGES_PAUSE_S = 0
    host.compute = compute
    ip("link add docker0 up type bridge", "address add 172.17.0.1/16 dev docker0")
    query = types.SimpleNamespace(value=frozenset({"172.17.0.0/16"}))
    task = asyncio.create_task(host._container_networks(query))
    await listed.get()
    ip(*(f"route add 10.{n // 256}.{n % 256}.0/24 dev lo" for n in range(10_000)))
    await listed.get()
    ip("link del docker0")
    print(len(await asyncio.wait_for(task, 20)))

uvloop.run(main())
"""
    assert in_namespace(script) == "0"
