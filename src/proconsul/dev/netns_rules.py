"""The firewall rules of a world of namespaces, and the counters in them, without I/O.

A datacenter's router translates addresses: each gateway has a WAN address, and everything else leaves under
the router's own. From servers, it forwards only packets to the primary's gateways, and it drops and counts
all others. It accepts no new connections to servers. The WAN forwards packets from or to the WAN address
of a gateway, and drops and counts the rest. Servers that are `routed` are exempt from both rules.
"""

import re
from collections.abc import Iterable, Sequence

from proconsul.dev.spec import GATEWAY_PORT, Host

TO_GATEWAYS = "server-to-primary-gateway"
TO_OTHER_GATEWAYS = "server-to-other-gateway"
ELSEWHERE = "server-to-elsewhere"
INTO_SERVERS = "into-servers"
NOT_GATEWAY = "not-gateway"
_COUNT = re.compile(r"^\[(\d+):\d+\] -A (\S+) -j (?:DROP|ACCEPT)$", re.MULTILINE)


def router_rules(hosts: Sequence[Host], primary_gateways: Sequence[Host], wan_address: str) -> str:
    """Returns the rules of the router in the datacenter of `hosts`, for iptables-restore."""
    nat = []
    for host in hosts:
        if host.is_gateway:
            nat.append(f"-A PREROUTING -i wan -d {host.wan} -j DNAT --to-destination {host.lan}")
            nat.append(f"-A POSTROUTING -o wan -s {host.lan} -j SNAT --to-source {host.wan}")
        elif host.routed:
            nat.append(f"-A POSTROUTING -o wan -s {host.wan} -j ACCEPT")
    nat.append(f"-A POSTROUTING -o wan -j SNAT --to-source {wan_address}")
    forward = ["-A FORWARD -i lan -o lan -j ACCEPT"]
    for host in hosts:
        if host.is_server and not host.routed:
            forward += server_rules(host)
    # Late packets of closed connections are not translated, and would be counted as strays in the WAN.
    forward.append("-A FORWARD -m conntrack --ctstate INVALID -j DROP")
    forward += ["-A FORWARD -i lan -o wan -j ACCEPT", "-A FORWARD -i wan -o lan -j ACCEPT"]
    secondary = any(not host.is_primary for host in hosts)
    for gateway in primary_gateways if secondary else ():
        forward += primary_gateway_rules(gateway)
    return _tables(nat, [
        *forward,
        f"-A from-servers -p tcp --dport {GATEWAY_PORT} -j {TO_OTHER_GATEWAYS}",
        f"-A from-servers -j {ELSEWHERE}",
        f"-A {TO_OTHER_GATEWAYS} -j DROP",
        f"-A {TO_GATEWAYS} -j ACCEPT",
        f"-A {ELSEWHERE} -j DROP",
        f"-A to-servers -j {INTO_SERVERS}",
        f"-A {INTO_SERVERS} -j DROP",
    ], ["from-servers", "to-servers", TO_GATEWAYS, TO_OTHER_GATEWAYS, ELSEWHERE, INTO_SERVERS])  # fmt: skip


def server_rules(server: Host) -> list[str]:
    """Returns the rules that send a server's packets to the chains that filter and count them."""
    return [
        rule
        for address in dict.fromkeys((server.lan, server.wan))
        for rule in (
            f"-A FORWARD -s {address} -o wan -j from-servers",
            f"-A FORWARD -d {address} -i wan -j to-servers",
        )
    ]


def primary_gateway_rules(gateway: Host) -> list[str]:
    """Returns the rules that let servers of a secondary reach a gateway of the primary."""
    return [
        f"-A from-servers -d {gateway.wan} -j {TO_GATEWAYS}",
        f"-A to-servers -s {gateway.wan} -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT",
    ]


def closing_rules(hosts: Iterable[Host]) -> list[str]:
    """Returns a router's rules that drop connections from clients, and to other ports than a gateway's."""
    clients = [f"-s {host.lan}" for host in hosts if not (host.is_server or host.is_gateway)]
    matches = ["! -p tcp", f"-p tcp ! --dport {GATEWAY_PORT}", *clients]
    return [f"-A FORWARD -o wan {match} -m conntrack --ctstate NEW -j DROP" for match in matches]


def wan_rules(hosts: Iterable[Host]) -> str:
    """Returns the rules of the WAN. `hosts` are those that other datacenters may reach."""
    forward = [rule for host in hosts for rule in wan_gateway_rules(host)]
    return _tables(
        [],
        [*forward, f"-A FORWARD -j {NOT_GATEWAY}", f"-A {NOT_GATEWAY} -j DROP"],
        [NOT_GATEWAY],
    )


def wan_gateway_rules(gateway: Host) -> list[str]:
    return [f"-A FORWARD -s {gateway.wan} -j ACCEPT", f"-A FORWARD -d {gateway.wan} -j ACCEPT"]


def counted(save: str) -> dict[str, int]:
    """Returns the packets by counting chain, from the output of `iptables-save -c`."""
    return {
        chain: int(packets)
        for packets, chain in _COUNT.findall(save)
        if chain in {TO_GATEWAYS, TO_OTHER_GATEWAYS, ELSEWHERE, INTO_SERVERS, NOT_GATEWAY}
    }


def _tables(nat: Sequence[str], filters: Sequence[str], chains: Sequence[str]) -> str:
    return "\n".join([
        "*nat", ":PREROUTING ACCEPT", ":POSTROUTING ACCEPT", *nat, "COMMIT",
        "*filter", ":INPUT ACCEPT", ":OUTPUT ACCEPT", ":FORWARD DROP",
        *(f":{chain} -" for chain in chains), *filters, "COMMIT", "",
    ])  # fmt: skip
