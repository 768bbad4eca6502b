"""A network of namespaces: one for each host, a NAT router for each datacenter, and a WAN.

All datacenters have the same private subnet. The ports of the WAN bridge are isolated from each other, so
all traffic between datacenters passes the WAN's own rules (`netns_rules`).
"""

import itertools
import os
import socket
from collections.abc import Sequence

from proconsul.dev import netns, netns_rules
from proconsul.dev.network import Evidence, HostPorts
from proconsul.dev.publish import Publisher
from proconsul.dev.spec import (
    DATACENTERS_MAX,
    ENVOY_ADMIN_PORT,
    GATEWAY_PORT,
    GRPC_PORT,
    HTTP_PORT,
    RPC_PORT,
    DatacenterSpec,
    Host,
    HostRole,
    WanAddress,
    WanLink,
    WorldError,
    WorldSpec,
    node_name,
)
from proconsul.dev.waiting import Missing, until
from proconsul.dev.wan_emulator import WanEmulator

_LAN_ROUTER = "10.10.0.1"
_WAN_ROUTER = "198.51.100.254"
_UNUSED_WAN = "198.51.100.253"
_SELF_TEST_S = 10.0
_LAN_FIRST = {HostRole.SERVER: 10, HostRole.GATEWAY: 20, HostRole.CLIENT: 30}
_worlds = itertools.count(1)


class NetnsNetwork:
    """A network of namespaces, which needs root. Their names contain the process id, so several can exist."""

    def __init__(self, beside: NetnsNetwork | None = None) -> None:
        """With `beside`, it uses the WAN of that network, which must be built first and removed last."""
        self._prefix = f"pc{os.getpid()}-{next(_worlds)}"
        self.wan: str = beside.wan if beside else f"{self._prefix}-wan"
        """The namespace of the WAN. At most two networks can share it."""
        self._first_site = DATACENTERS_MAX if beside else 0
        """The WAN addresses of a datacenter follow from its number plus this."""
        self._hosts: dict[str, Host] = {}
        self._namespaces: list[str] = []
        self._routers: dict[str, str] = {}
        self._moves = itertools.count(101)
        self._publisher = Publisher()
        self._published: dict[str, int] = {}
        self._emulator: WanEmulator | None = None

    @property
    def kind(self) -> str:
        return (
            f"network namespaces {self._prefix}-*: every host in its own, each datacenter behind a"
            " NAT router"
        )

    def plan(
        self, spec: WorldSpec, datacenter: DatacenterSpec, role: HostRole, number: int
    ) -> Host:
        dc_number = spec.datacenters.index(datacenter) + 1
        server = role is HostRole.SERVER
        lan = f"10.10.0.{_LAN_FIRST[role] + number}"
        if role is HostRole.CLIENT:
            wan = lan
        elif not server:
            wan = f"198.51.100.{(self._first_site + dc_number) * 20 + number}"
        elif spec.wan_address is WanAddress.OWN or datacenter.routed:
            wan = f"203.0.113.{(self._first_site + dc_number) * 16 + number}"
        else:
            wan = lan
        name = node_name(spec, datacenter, role, number)
        return Host(name, role, datacenter, dc_number, number, lan, wan, datacenter.software)

    def build(self, hosts: Sequence[Host]) -> None:
        gateways = [host for host in hosts if host.is_gateway]
        reachable = [host for host in hosts if host.is_gateway or host.routed]
        if self._first_site:
            for host in reachable:
                self._insert(self.wan, netns_rules.wan_gateway_rules(host))
        else:
            self._add_wan(reachable)
        for name in dict.fromkeys(host.datacenter.name for host in hosts):
            self._add_router(name, [host for host in hosts if host.datacenter.name == name])
        for host in hosts:
            self._add_host(host)
        primary = [host for host in gateways if host.is_primary]
        for name, router in self._routers.items():
            members = [host for host in hosts if host.datacenter.name == name]
            rules = netns_rules.router_rules(
                members, primary, self._router_wan(members[0].dc_number)
            )
            netns.run(netns.command(router, ["iptables-restore"]), rules)
            if server := next((h for h in members if h.is_server and not h.routed), None):
                self._test_router(router, server)
        if not self._first_site:
            netns.send_syn(self._routers[hosts[0].datacenter.name], (_UNUSED_WAN, RPC_PORT))
            self._expect_and_reset(self.wan, netns_rules.NOT_GATEWAY)

    def add(self, host: Host) -> None:
        router = self._routers[host.datacenter.name]
        self._add_host(host)
        if not host.is_gateway:
            if host.is_server:
                self._insert(router, netns_rules.server_rules(host))
            return
        netns.ip_batch([f"addr add {host.wan}/32 dev wan"], router)
        self._insert(self.wan, netns_rules.wan_gateway_rules(host))
        if host.is_primary:
            for name, other in self._routers.items():
                if name != host.datacenter.name:
                    self._insert(other, netns_rules.primary_gateway_rules(host))
        self._nat(host)

    def move(self, host: Host) -> None:
        name = self._name(host)
        old, host.lan = host.lan, f"10.10.0.{next(self._moves)}"
        if host.is_server and host.wan == old:
            host.wan = host.lan
        # The new address comes first: an interface without addresses would lose its routes
        netns.ip_batch(
            [
                f"addr add {host.lan}/24 dev eth0",
                f"addr del {old}/24 dev eth0",
                f"route replace default via {_LAN_ROUTER}",
            ],
            name,
        )
        if host.is_server:
            self._insert(self._routers[host.datacenter.name], netns_rules.server_rules(host))
        else:
            self._nat(host)

    def remove(self) -> None:
        self._publisher.close()
        if self._emulator is not None:
            self._emulator.close()
            self._emulator = None
        for name in reversed(self._namespaces):
            netns.remove(name)
        self._namespaces.clear()

    def ports(self, host: Host) -> HostPorts:
        del host
        local = "127.0.0.1"
        return HostPorts(
            "0.0.0.0", (local, HTTP_PORT), (local, GRPC_PORT), (local, ENVOY_ADMIN_PORT)
        )

    def command(self, host: Host, argv: Sequence[str]) -> list[str]:
        return netns.command(self._name(host), argv)

    def connect(self, host: Host, address: tuple[str, int], timeout_s: float) -> socket.socket:
        return netns.connect(self._name(host), address, timeout_s)

    def publish(self, host: Host) -> int:
        port = self._published.get(host.label)
        if port is None:
            http = self.ports(host).http
            port = self._publisher.publish(lambda: self.connect(host, http, 5.0))
            self._published[host.label] = port
        return port

    def watch(self, pids: dict[int, Host]) -> None:
        """Does nothing, since the kernel counts the packets."""

    def evidence(self) -> Evidence:
        lines = []
        isolated = True
        for name, router in self._routers.items():
            counts = self._counts(router)
            elsewhere = counts[netns_rules.ELSEWHERE] + counts[netns_rules.TO_OTHER_GATEWAYS]
            stray = elsewhere + counts[netns_rules.INTO_SERVERS]
            isolated = isolated and stray == 0
            lines.append(
                f"router of {name}: {counts[netns_rules.TO_GATEWAYS]} packets from servers to the"
                f" primary's gateways, {elsewhere} to anything else,"
                f" {counts[netns_rules.INTO_SERVERS]} stray ones to servers"
            )
        crossed = self._counts(self.wan)[netns_rules.NOT_GATEWAY]
        isolated = isolated and crossed == 0
        lines.append(f"WAN bridge: {crossed} packets that were not to or from a gateway")
        return Evidence(isolated, tuple(lines))

    def counters(self) -> dict[str, dict[str, int]]:
        """Returns the packets by router ("dc1", ..., "wan") and by chain of `netns_rules`."""
        found = {name: self._counts(router) for name, router in self._routers.items()}
        found["wan"] = self._counts(self.wan)
        return found

    def wan_bytes(self, host: Host) -> int:
        """Returns the bytes, in both directions, on the WAN side of the router of the host's datacenter."""
        return netns.interface_bytes(self._routers[host.datacenter.name], "wan")

    def blackhole(self, host: Host, direction: str, *, on: bool) -> None:
        """Makes the router drop the host's packets silently. `direction` is `in` or `out`."""
        which = {"in": ["-d", host.lan, "-i", "wan"], "out": ["-s", host.lan, "-o", "wan"]}[
            direction
        ]
        router = self._routers[host.datacenter.name]
        argv = ["iptables", "-I" if on else "-D", "FORWARD", *which, "-j", "DROP"]
        netns.run(netns.command(router, argv))

    def cut(self, host: Host, direction: str, *, on: bool) -> None:
        """Makes the host itself drop its packets silently. `direction` is `in` or `out`."""
        chain = {"in": ["INPUT", "-i", "eth0"], "out": ["OUTPUT", "-o", "eth0"]}[direction]
        netns.run(self.command(host, ["iptables", "-I" if on else "-D", *chain, "-j", "DROP"]))

    def let_servers_reach(self, datacenter: str, gateways: Sequence[Host]) -> None:
        """Opens the datacenter's firewall for the gateways of a new primary."""
        for gateway in gateways:
            self._insert(self._routers[datacenter], netns_rules.primary_gateway_rules(gateway))

    def close_firewall(self) -> None:
        """Leaves open only what docs/how-to/add-a-site.md asks for, among the present hosts.

        By default, clients may also dial the gateways of other datacenters, and gateways have all ports open.
        """
        for name, router in self._routers.items():
            hosts = [host for host in self._hosts.values() if host.datacenter.name == name]
            self._insert(router, netns_rules.closing_rules(hosts))

    def cut_wan(self, *, on: bool) -> None:
        """Drops all packets between datacenters silently."""
        argv = ["iptables", "-I" if on else "-D", "FORWARD", "-j", "DROP"]
        netns.run(netns.command(self.wan, argv))

    def cut_link(self, source: str, destination: str, *, on: bool) -> None:
        """Drops the packets from one datacenter to another silently."""
        netns.run(self.cut_link_command(source, destination, on=on))

    def cut_link_command(self, source: str, destination: str, *, on: bool) -> list[str]:
        """Returns the command that `cut_link` runs."""
        hosts = [host for host in self._hosts.values() if host.datacenter.name == destination]
        addresses = [self._router_wan(hosts[0].dc_number), *(h.wan for h in hosts if h.is_gateway)]
        rule = ["FORWARD", "-d", ",".join(addresses), "-j", "DROP"]
        return netns.command(self._routers[source], ["iptables", "-I" if on else "-D", *rule])

    def shape_wan(self, link: WanLink) -> None:
        """Sets delay, loss and bandwidth between datacenters, also for open connections."""
        self._emulated_wan().shape(link)

    def add_distance(self, gateways: Sequence[Host], round_trip_s: float) -> None:
        """Makes round trips to the datacenter of these gateways this much longer than the WAN's own."""
        for gateway in gateways:
            for address in (gateway.wan, self._router_wan(gateway.dc_number)):
                self._emulated_wan().delay(address, round_trip_s)

    def forget_connections(self) -> None:
        """Silently drops all further packets of the open TCP connections between datacenters."""
        self._emulated_wan().forget()

    def namespace(self, host: Host) -> str:
        """Returns the name of the host's namespace."""
        return self._name(host)

    def use_resolver(self, host: Host, address: str) -> None:
        netns.resolver(self._name(host), address)

    def _emulated_wan(self) -> WanEmulator:
        if self._emulator is None:
            wan = self.wan
            # Delayed packets come from another interface than the route to their source has
            interfaces = ("all", "default", "wan0")
            netns.sysctl(wan, *(f"net.ipv4.conf.{name}.rp_filter=0" for name in interfaces))
            self._emulator = WanEmulator(wan, "wan0")
        return self._emulator

    def _add_wan(self, reachable: Sequence[Host]) -> None:
        netns.remove_stale()
        wan = self._namespace("wan")
        netns.ip_batch(
            [
                "link add wan0 type bridge",
                f"addr add {_WAN_ROUTER}/24 dev wan0",
                "link set wan0 up",
            ],
            wan,
        )
        # Isolated ports reach each other only through the rules of the WAN, never after a redirect
        netns.sysctl(wan, "net.ipv4.ip_forward=1", "net.ipv4.conf.all.send_redirects=0",
                     "net.ipv4.conf.wan0.send_redirects=0")  # fmt: skip
        netns.run(netns.command(wan, ["iptables-restore"]), netns_rules.wan_rules(reachable))

    def _add_router(self, datacenter: str, hosts: Sequence[Host]) -> None:
        router = self._namespace(f"{datacenter}-r")
        wan = self.wan
        self._routers[datacenter] = router
        port = f"site{self._first_site + hosts[0].dc_number}"
        addresses = [self._router_wan(hosts[0].dc_number)]
        addresses += [host.wan for host in hosts if host.is_gateway]
        netns.ip_batch([
            f"link add {port} netns {wan} type veth peer name wan netns {router}",
        ])  # fmt: skip
        netns.ip_batch([
            f"link set {port} master wan0",
            f"link set {port} type bridge_slave isolated on",
            f"link set {port} up",
        ], wan)  # fmt: skip
        netns.ip_batch([
            "link add lan type bridge",
            f"addr add {_LAN_ROUTER}/24 dev lan",
            "link set lan up",
            *(f"addr add {address}/32 dev wan" for address in addresses),
            "link set wan up",
            f"route add {_WAN_ROUTER} dev wan src {addresses[0]}",
            f"route add default via {_WAN_ROUTER} src {addresses[0]}",
        ], router)  # fmt: skip
        netns.sysctl(router, "net.ipv4.ip_forward=1")

    def _add_host(self, host: Host) -> None:
        name = self._namespace(host.label)
        router = self._routers[host.datacenter.name]
        self._hosts[name] = host
        netns.ip_batch(
            [f"link add eth0 netns {name} type veth peer name {host.label} netns {router}"]
        )
        netns.ip_batch([f"link set {host.label} master lan", f"link set {host.label} up"], router)
        addresses = [f"addr add {host.lan}/24 dev eth0"]
        if host.is_server and host.wan != host.lan:
            # Servers of the same datacenter reach it directly, and all others through the routers
            addresses.append(f"addr add {host.wan}/28 dev eth0")
        default = f"route add default via {_LAN_ROUTER}"
        if host.routed:
            default += f" src {host.wan}"
            netns.ip_batch([f"route add {host.wan} dev lan"], router)
            by = self._router_wan(host.dc_number)
            netns.ip_batch([f"route add {host.wan} via {by}"], self.wan)
        netns.ip_batch([*addresses, "link set eth0 up", default], name)
        # This lets a host move: without it, deleting its first address would delete the others, too
        netns.sysctl(name, "net.ipv4.conf.eth0.promote_secondaries=1")

    def _test_router(self, router: str, server: Host) -> None:
        """Sends one forbidden packet of each kind, because a counter that cannot rise proves nothing."""
        for port in (RPC_PORT, GATEWAY_PORT):
            netns.send_syn(self._name(server), (_UNUSED_WAN, port))
        route = f"{server.lan} via {self._router_wan(server.dc_number)}"
        netns.ip_batch([f"route add {route}"], self.wan)
        netns.send_syn(self.wan, (server.lan, RPC_PORT))
        self._expect_and_reset(
            router, netns_rules.ELSEWHERE, netns_rules.TO_OTHER_GATEWAYS, netns_rules.INTO_SERVERS
        )
        netns.ip_batch([f"route del {route}"], self.wan)

    def _expect_and_reset(self, namespace: str, *chains: str) -> None:
        def have_counted() -> None:
            counts = self._counts(namespace)
            if blind := [chain for chain in chains if not counts.get(chain)]:
                raise Missing(", ".join(blind))

        until(have_counted, f"the counters of {namespace} see test packets", _SELF_TEST_S)
        netns.run(netns.command(namespace, ["iptables", "-Z"]))

    def _nat(self, gateway: Host) -> None:
        router = self._routers[gateway.datacenter.name]
        for rule in (
            f"-I PREROUTING -i wan -d {gateway.wan} -j DNAT --to-destination {gateway.lan}",
            f"-I POSTROUTING -o wan -s {gateway.lan} -j SNAT --to-source {gateway.wan}",
        ):
            netns.run(netns.command(router, ["iptables", "-t", "nat", *rule.split()]))

    def _insert(self, namespace: str, rules: Sequence[str]) -> None:
        """Puts rules before the others of their chains."""
        for rule in rules:
            argv = ["iptables", *rule.replace("-A ", "-I ", 1).split()]
            netns.run(netns.command(namespace, argv))

    def _counts(self, namespace: str) -> dict[str, int]:
        save = netns.run(netns.command(namespace, ["iptables-save", "-c", "-t", "filter"]))
        counts = netns_rules.counted(save)
        if not counts:
            raise WorldError(f"no counters in {namespace}")
        return counts

    def _namespace(self, suffix: str) -> str:
        name = f"{self._prefix}-{suffix}"
        self._namespaces.append(name)
        netns.add(name)
        return name

    def _name(self, host: Host) -> str:
        return f"{self._prefix}-{host.label}"

    def _router_wan(self, dc_number: int) -> str:
        return f"198.51.100.{self._first_site + dc_number}"
