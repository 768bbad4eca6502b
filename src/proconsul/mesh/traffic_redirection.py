"""The iptables rules that send the TCP connections of a network namespace through its sidecar.

The chains have Consul's names. Unlike there, the rules are installed in one transaction, and a second run
replaces them. The sidecar intercepts only IPv4, so TCP over IPv6 is refused unless it is excluded.
"""

import re
import subprocess
import sys
from collections.abc import Iterator, Sequence
from ipaddress import IPv4Address, IPv4Network, IPv6Network, ip_network
from typing import NamedTuple

from proconsul.client import Client, calls
from proconsul.client.call import required
from proconsul.domain.catalog.types import CONNECT_PROXY, OUTBOUND_PORT
from proconsul.mesh.envoy.settings import Settings
from proconsul.mesh.proxy_lookup import catalog_registration
from proconsul.util.command_errors import CommandError, UsageError

_INBOUND = "CONSUL_PROXY_INBOUND"
_OUTPUT = "CONSUL_PROXY_OUTPUT"
_JUMPS = (f"-A PREROUTING -p tcp -j {_INBOUND}", f"-A OUTPUT -j {_OUTPUT}")
_IPV6_JUMPS = (f"INPUT -j {_INBOUND}", f"FORWARD -j {_INBOUND}", f"OUTPUT -j {_OUTPUT}")
_REFUSAL = "-p tcp --tcp-flags SYN,ACK SYN -j REJECT --reject-with tcp-reset"
"""It spares replies and open connections. After a reset, a program tries IPv4 immediately."""
_IPV6_PROBE = """
from pathlib import Path
settings = Path("/proc/sys/net")
paths = settings.glob("ipv6/conf/*/disable_ipv6")
switches = [path for path in paths if path.parent.name not in ("all", "lo")]
print((settings / "ipv4").exists() and all(int(path.read_text()) for path in switches))
"""
"""Prints True if no present or future interface has IPv6. Only a process in the namespace can tell."""
_BIND_SETTINGS = ("envoy_prometheus_bind_addr", "envoy_stats_bind_addr", "envoy_ready_bind_addr")
_TIMEOUT_S = 60


class SidecarPorts(NamedTuple):
    inbound: int
    outbound: int
    exposed: tuple[object, ...] = ()
    """The proxy's listeners without mutual TLS."""


class Redirection(NamedTuple):
    """Where connections go, and which ones bypass the sidecar. An excluded port may be a range."""

    ports: SidecarPorts
    dns_ip: str
    dns_port: int
    """With a port, only the DNS queries for `dns_ip` or 127.0.0.1 are redirected."""
    excluded_users: Sequence[str]
    """They must include the user of the proxy."""
    excluded_networks: Sequence[str]
    excluded_inbound_ports: Sequence[str]
    excluded_outbound_ports: Sequence[str]


def registered_ports(client: Client, proxy_id: str, node: str) -> SidecarPorts:
    """Returns the ports of a sidecar on the agent, or on `node` of the catalog. Raises `CommandError`."""
    if node:
        service = catalog_registration(client, node, proxy_id)
    else:
        service = client.execute(required(calls.agent.service(proxy_id)))
    if service.kind != CONNECT_PROXY:
        raise CommandError(f"service {proxy_id} is not a proxy service: give the ID of a sidecar")
    proxy = service.proxy
    settings = Settings(proxy.config)
    exposed: list[object] = [settings.text(name).rpartition(":")[2] for name in _BIND_SETTINGS]
    exposed += [path.listener_port for path in proxy.expose.paths]
    if proxy.expose.checks and not node:
        checks = client.agent.checks().values()
        instance = proxy.destination_service_id
        exposed += [
            check.exposed_port for check in checks if instance and check.service_id == instance
        ]
    outbound = proxy.transparent_proxy.outbound_listener_port if proxy.transparent_proxy else 0
    return SidecarPorts(
        inbound=settings.number("bind_port") or service.port,
        outbound=outbound or OUTBOUND_PORT,
        exposed=tuple(filter(None, exposed)),
    )


def install_rules(wanted: Redirection, namespace: str) -> bool:
    """Replaces the rules in the network namespace at this path, or in ours for "".

    Returns False if IPv6 got no rules, because ip6tables has failed and IPv6 is turned off. Raises
    `CommandError`, also if IPv6 would stay open. The rules for IPv4 are then unchanged.
    """
    rules = [f"-A {_OUTPUT} {rule}" for rule in _outbound_rules(wanted)]
    rules += [f"-A {_INBOUND} {rule}" for rule in _inbound_rules(wanted)]
    present = _execute(namespace, ["iptables-save", "-t", "nat"]).splitlines()
    rules += [jump for jump in _JUMPS if jump not in present]
    has_ipv6_rules = _refuse_ipv6(list(_ipv6_rules(wanted)), namespace)
    _restore(namespace, "iptables-restore", "nat", rules)
    return has_ipv6_rules


def _refuse_ipv6(rules: list[str], namespace: str) -> bool:
    try:
        present = _execute(namespace, ["ip6tables-save", "-t", "filter"]).splitlines()
        # The jumps come first, because a firewall's ACCEPT would skip them.
        jumps = [f"-D {jump}" for jump in _IPV6_JUMPS if f"-A {jump}" in present]
        jumps += [f"-I {jump}" for jump in _IPV6_JUMPS]
        _restore(namespace, "ip6tables-restore", "filter", [*rules, *jumps])
    except CommandError as error:
        if _execute(namespace, [sys.executable, "-ISc", _IPV6_PROBE]).strip() == "True":
            return False
        raise CommandError(
            f"{error}\nNothing was changed, because IPv6 would bypass the proxy. If this machine"
            " cannot have ip6tables, run `sysctl net.ipv6.conf.all.disable_ipv6=1` in the namespace."
        ) from None
    return True


def _restore(namespace: str, program: str, table: str, rules: list[str]) -> None:
    script = [f"*{table}", f":{_INBOUND} -", f":{_OUTPUT} -", *rules, "COMMIT", ""]
    _execute(namespace, [program, "--noflush", "--wait"], "\n".join(script))


def _ipv6_rules(wanted: Redirection) -> Iterator[str]:
    for rule in (*_outbound_exclusions(wanted, version=6), _REFUSAL):
        yield f"-A {_OUTPUT} {rule}"
    to_sidecar = f"-p tcp --dport {_port(wanted.ports.inbound)} -j RETURN"
    for rule in ("-i lo -j RETURN", to_sidecar, *_inbound_exclusions(wanted), _REFUSAL):
        yield f"-A {_INBOUND} {rule}"


def _outbound_rules(wanted: Redirection) -> Iterator[str]:
    if wanted.dns_ip or wanted.dns_port:
        server = _ipv4("consul-dns-ip", wanted.dns_ip or "127.0.0.1")
        match = "--dport 53"
        target = server
        if wanted.dns_port:
            match = f"-d {server} {match}"
            target = f"{server}:{_port(wanted.dns_port)}"
        for protocol in ("udp", "tcp"):
            yield f"-p {protocol} {match} -j DNAT --to-destination {target}"
    yield from _outbound_exclusions(wanted, version=4)
    yield f"-p tcp -j REDIRECT --to-ports {_port(wanted.ports.outbound)}"


def _outbound_exclusions(wanted: Redirection, version: int) -> Iterator[str]:
    for user in wanted.excluded_users:
        if not re.fullmatch(r"\w[\w.-]*", user, re.ASCII):
            raise UsageError(f"{user!r} is not a user: give a user ID or a name")
        yield f"-m owner --uid-owner {user} -j RETURN"
    for network in map(_network, ("127.0.0.0/8", "::1", *wanted.excluded_networks)):
        if network.version == version:
            yield f"-d {network} -j RETURN"
    for port in wanted.excluded_outbound_ports:
        yield f"-p tcp --dport {_port(port)} -j RETURN"


def _inbound_rules(wanted: Redirection) -> Iterator[str]:
    yield from _inbound_exclusions(wanted)
    yield f"-p tcp -j REDIRECT --to-ports {_port(wanted.ports.inbound)}"


def _inbound_exclusions(wanted: Redirection) -> Iterator[str]:
    for port in (*wanted.ports.exposed, *wanted.excluded_inbound_ports):
        yield f"-p tcp --dport {_port(port)} -j RETURN"


def _network(value: str) -> IPv4Network | IPv6Network:
    try:
        network = ip_network(value, strict=False)
    except ValueError as error:
        raise UsageError(f"-exclude-outbound-cidr needs an address or a network: {error}") from None
    if "%" in value or (isinstance(network, IPv6Network) and network.network_address.ipv4_mapped):
        raise UsageError(
            f"-exclude-outbound-cidr cannot match {value!r}: use neither a zone nor an IPv4-mapped address"
        )
    return network


def _port(value: object) -> str:
    """Registrations are untrusted input, and must not add rules of their own."""
    ends = str(value).split(":", 1)
    if not all(re.fullmatch("[0-9]{1,5}", end) and 0 < int(end) < 65536 for end in ends):
        raise UsageError(f"{value!r} is not a port: give 1 to 65535, or a range such as 8300:8302")
    return str(value)


def _ipv4(flag: str, value: str) -> str:
    try:
        return str(IPv4Network(value, strict=False) if "/" in value else IPv4Address(value))
    except ValueError as error:
        raise UsageError(f"-{flag} needs an IPv4 address: {error}") from None


def _execute(namespace: str, argv: list[str], script: str = "") -> str:
    argv = ["nsenter", f"--net={namespace}", "--", *argv] if namespace else argv
    try:
        return subprocess.run(
            argv, input=script, capture_output=True, text=True, check=True, timeout=_TIMEOUT_S
        ).stdout
    except (OSError, subprocess.SubprocessError) as error:
        reason = str(getattr(error, "stderr", "") or error).strip()
        raise CommandError(
            f"Error setting up traffic redirection rules: {reason}\n"
            "The command needs iptables and ip6tables in PATH, and has to run as root or with CAP_NET_ADMIN."
        ) from None
