"""A hub, and sites behind routers that translate addresses and forward no port.

The hub and the routers' outer sides are in 10.9.0.0/24. Every site has the same private network.
"""

import re
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from proconsul.dev import netns
from tests.e2e.setup_federation import WITH_BUILD, Node
from tests.e2e.typed_machines import ALL_OPEN, Machine, only_gateways, some_machines
from tests.support import peers

BOTH = "server,gateway"
ROUTER_ADDRESS = "192.168.1.1"
SITE_ADDRESS = "192.168.1.2"
TILL = """python3 -S -c '
import contextlib, socket, sys
listener = socket.create_server(("127.0.0.1", 8080))
while True:
    with listener.accept()[0] as caller, contextlib.suppress(OSError):
        caller.send(f"{sys.argv[1]}\\n".encode())
        caller.recv(1)
'"""
"""An application that greets each caller with its argument."""
# A packet of a forgotten connection is dropped in both directions, so neither end gets a reset.
_ROUTER_RULES = """*nat
-A POSTROUTING -o lan -j MASQUERADE --random
COMMIT
*filter
:INPUT DROP [0:0]
:FORWARD DROP [0:0]
-A FORWARD -m conntrack --ctstate ESTABLISHED -j ACCEPT
-A FORWARD -i bridge -p tcp --syn --dport 8443 -j ACCEPT
COMMIT
"""
# The message IPCTNL_MSG_CT_DELETE without a tuple, which `conntrack -F` would send.
_FLUSH_CONNECTIONS = """python3 -S -c '
import socket, struct
link = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, 12)
link.send(struct.pack("IHHIIBBH", 20, 0x102, 5, 0, 0, socket.AF_INET, 0, 0))
assert link.recv(99)[16:20] == bytes(4)
'"""


class NatSite(Node):
    """A datacenter of one machine, and its router."""

    def __init__(self, router: Machine, shell: Machine, datacenter: str) -> None:
        super().__init__(shell, datacenter, "box", BOTH)
        self.router = router

    def forget_connections(self) -> None:
        self.router.types(_FLUSH_CONNECTIONS)

    def change_public_address(self) -> None:
        router = self.router
        router.address = f"10.9.0.{int(router.address.rpartition('.')[2]) + 20}"
        router.types(f"ip addr flush dev lan && ip addr add {router.address}/24 dev lan")

    def set_private_address(self, address: str) -> None:
        self.run(_private_address(address))

    def join(self, hub: Node, flags: str, options: str = "") -> None:
        """Joins with one `setup`, which gets no address unless it is in `options`."""
        output = hub.until(f"proconsul federation invite {flags} {self.datacenter}")
        line = re.findall(r"proconsul1_\S+", output)[0]
        output = self.run(f"proconsul setup -dir own -node box -role {BOTH} {options} -join {line}")
        self.commands = dict(re.findall(r"(?m)^ +\S+ (agent|connect) (.*)", output))
        self.start()
        owner = self if "-branch" in flags else hub
        self.run(f"export CONSUL_HTTP_TOKEN={owner.run('cat own/config/tokens/management')}")


@contextmanager
def behind(router: Machine, directory: Path, number: int) -> Iterator[Machine]:
    """Yields a machine at `SITE_ADDRESS`, in the private network of a router from `start_router`."""
    shell = Machine(number, directory, ALL_OPEN)
    with shell.running(router.namespace):
        shell.types(_private_address(SITE_ADDRESS))
        yield shell


def start_router(router: Machine) -> None:
    router.types(
        f"ip link add bridge up type bridge && ip addr add {ROUTER_ADDRESS}/24 dev bridge"
        " && echo 1 > /proc/sys/net/ipv4/ip_forward"
    )
    netns.run(netns.command(router.namespace, ["iptables-restore"]), _ROUTER_RULES)


def _private_address(address: str) -> str:
    return (
        f"ip addr flush dev lan && ip addr add {address}/24 dev lan"
        f" && ip route add default via {ROUTER_ADDRESS}"
    )


def set_record(directory: Path, name: str, address: str) -> None:
    """Changes the file that all machines of `nat_sites` have as /etc/hosts."""
    (directory / "hosts").write_text(f"127.0.0.1 localhost\n{address} {name}\n")


@contextmanager
def nat_sites(
    directory: Path, *names: str, build: Path | None = None, hub_name: str = ""
) -> Iterator[tuple[Node, list[NatSite]]]:
    """Yields the running primary dc1, and sites that have not joined yet. All run `build`, if given.

    With `hub_name`, that is the WAN address of the hub.
    """
    peers.namespaces()
    with ExitStack() as stack:
        numbers = range(1, len(names) + 2)
        first, *routers = stack.enter_context(some_machines(directory, numbers, only_gateways()))
        hub = Node(first, "dc1", "s1", BOTH)
        sites = []
        for router, name in zip(routers, names, strict=True):
            start_router(router)
            shell = stack.enter_context(behind(router, directory / name, 100 + router.number))
            sites.append(NatSite(router, shell, name))
        for node in (hub, *sites):
            node.run(f"PATH={Path(peers.envoy()).parent}:$PATH")
            if build:
                node.run(f"BUILD={build}; {WITH_BUILD}")
            if hub_name:
                set_record(directory, hub_name, first.address)
                node.run(f"mount --bind {directory}/hosts /etc/hosts")
        assert not hub.set_up(f"-wan-address {hub_name}" if hub_name else "")
        hub.run("export CONSUL_HTTP_TOKEN=$(cat own/config/tokens/management)")
        hub.wait_until_ready()
        yield hub, sites
