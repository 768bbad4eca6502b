"""`connect redirect-traffic` sends the TCP connections of a network namespace through its sidecar.

Flags and chains have Consul's names. Unlike there, the rules are installed in one transaction, and a second
run replaces them.
"""

from __future__ import annotations

import re
import subprocess
from collections.abc import Iterator
from ipaddress import IPv4Address, IPv4Network
from typing import NamedTuple

from proconsul.cli.command import API_FLAGS, command, connect, out
from proconsul.cli.mesh.proxy_lookup import catalog_registration
from proconsul.client import Client
from proconsul.config.goflags import Parsed, int_flag, string_flag, strings_flag
from proconsul.domain.catalog.types import CONNECT_PROXY, OUTBOUND_PORT
from proconsul.mesh.envoy.settings import Settings
from proconsul.util.command_errors import CommandError, UsageError, error_prefix

_INBOUND = "CONSUL_PROXY_INBOUND"
_OUTPUT = "CONSUL_PROXY_OUTPUT"
_JUMPS = (f"-A PREROUTING -p tcp -j {_INBOUND}", f"-A OUTPUT -j {_OUTPUT}")
_BIND_SETTINGS = ("envoy_prometheus_bind_addr", "envoy_stats_bind_addr", "envoy_ready_bind_addr")
_TIMEOUT_S = 60
_REPEATED = "that is not redirected. May be given several times."


class _Ports(NamedTuple):
    inbound: int
    outbound: int
    exposed: tuple[object, ...] = ()
    """The proxy's listeners without mutual TLS."""


@command(
    string_flag("proxy-uid", "(Required) The user that runs the proxy."),
    string_flag("proxy-id", "The service ID of the proxy, whose registration has the ports."),
    string_flag("node-name", "Looks up -proxy-id on this node of the catalog."),
    int_flag("proxy-inbound-port", "The proxy's public port, if -proxy-id is not given."),
    int_flag("proxy-outbound-port", "The port of its outbound listener.", OUTBOUND_PORT),
    string_flag("consul-dns-ip", "Redirects DNS queries to this address."),
    int_flag(
        "consul-dns-port",
        "Redirects only the DNS queries for -consul-dns-ip (or 127.0.0.1), and to this port.",
    ),
    strings_flag("exclude-inbound-port", f"An inbound port {_REPEATED}"),
    strings_flag("exclude-outbound-port", f"An outbound port {_REPEATED}"),
    strings_flag("exclude-outbound-cidr", f"An outbound network {_REPEATED}"),
    strings_flag("exclude-uid", f"A further user {_REPEATED}"),
    string_flag("netns", "The path of the network namespace, such as /var/run/netns/web."),
    *API_FLAGS,
)
def run(flags: Parsed) -> None:
    """Installs iptables rules that send all TCP connections over IPv4, inbound and
    outbound, through a sidecar in transparent mode. Exclude the ports and users
    that must bypass it, such as those of SSH and of the agent.

    $ proconsul connect redirect-traffic -proxy-uid 1234 -proxy-id web-sidecar-proxy
    """
    if not flags["proxy-uid"]:
        raise UsageError("-proxy-uid is required")
    ports = _Ports(flags["proxy-inbound-port"], flags["proxy-outbound-port"] or OUTBOUND_PORT)
    if flags["proxy-id"]:
        if ports != _Ports(0, OUTBOUND_PORT):
            raise UsageError(
                "-proxy-inbound-port or non-default -proxy-outbound-port cannot be provided together "
                "with -proxy-id: the ports come from the proxy's registration"
            )
        with error_prefix("Failed to fetch the proxy service"):
            ports = _registered_ports(connect(flags), flags["proxy-id"], flags["node-name"])
    elif not ports.inbound:
        raise UsageError("either -proxy-id or -proxy-inbound-port are required")
    elif flags["node-name"]:
        raise UsageError("-node-name requires -proxy-id")
    rules = [f"-A {_OUTPUT} {rule}" for rule in _outbound_rules(flags, ports)]
    rules += [f"-A {_INBOUND} {rule}" for rule in _inbound_rules(flags, ports)]
    present = _execute(flags["netns"], ["iptables-save", "-t", "nat"]).splitlines()
    rules += [jump for jump in _JUMPS if jump not in present]
    script = ["*nat", f":{_INBOUND} -", f":{_OUTPUT} -", *rules, "COMMIT", ""]
    _execute(flags["netns"], ["iptables-restore", "--noflush", "--wait"], "\n".join(script))
    out("Successfully applied traffic redirection rules")


def _registered_ports(client: Client, proxy_id: str, node: str) -> _Ports:
    if node:
        service = catalog_registration(client, node, proxy_id)
    else:
        service = client.get(f"/v1/agent/service/{proxy_id}")
    if service.get("Kind") != CONNECT_PROXY:
        raise CommandError(f"service {proxy_id} is not a proxy service: give the ID of a sidecar")
    proxy = service["Proxy"]
    settings = Settings(proxy.get("Config"))
    expose = proxy.get("Expose") or {}
    exposed = [settings.text(name).rpartition(":")[2] for name in _BIND_SETTINGS]
    exposed += [path.get("ListenerPort") for path in expose.get("Paths") or ()]
    if expose.get("Checks") and not node:
        checks = client.get("/v1/agent/checks")
        instance = proxy.get("DestinationServiceID")
        exposed += [c.get("ExposedPort") for c in checks.values() if c["ServiceID"] == instance]
    return _Ports(
        settings.number("bind_port") or service["Port"],
        (proxy.get("TransparentProxy") or {}).get("OutboundListenerPort") or OUTBOUND_PORT,
        tuple(filter(None, exposed)),
    )


def _outbound_rules(flags: Parsed, ports: _Ports) -> Iterator[str]:
    if flags["consul-dns-ip"] or flags["consul-dns-port"]:
        server = _ipv4("consul-dns-ip", flags["consul-dns-ip"] or "127.0.0.1")
        match = "--dport 53"
        target = server
        if flags["consul-dns-port"]:
            match = f"-d {server} {match}"
            target = f"{server}:{_port(flags['consul-dns-port'])}"
        for protocol in ("udp", "tcp"):
            yield f"-p {protocol} {match} -j DNAT --to-destination {target}"
    for user in (flags["proxy-uid"], *flags["exclude-uid"]):
        if not re.fullmatch(r"\w[\w.-]*", user, re.ASCII):
            raise UsageError(f"{user!r} is not a user: give a user ID or a name")
        yield f"-m owner --uid-owner {user} -j RETURN"
    for network in ("127.0.0.0/8", *flags["exclude-outbound-cidr"]):
        yield f"-d {_ipv4('exclude-outbound-cidr', network)} -j RETURN"
    for port in flags["exclude-outbound-port"]:
        yield f"-p tcp --dport {_port(port)} -j RETURN"
    yield f"-p tcp -j REDIRECT --to-ports {_port(ports.outbound)}"


def _inbound_rules(flags: Parsed, ports: _Ports) -> Iterator[str]:
    for port in (*ports.exposed, *flags["exclude-inbound-port"]):
        yield f"-p tcp --dport {_port(port)} -j RETURN"
    yield f"-p tcp -j REDIRECT --to-ports {_port(ports.inbound)}"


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
            "The command needs iptables in PATH, and has to run as root or with CAP_NET_ADMIN."
        ) from None
