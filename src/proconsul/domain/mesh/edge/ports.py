"""Groups the listeners of an API gateway by port, and decides where plaintext requests are redirected.

By default, only hosts without any plaintext route are redirected, for which Consul responds with 404.
"""

from collections.abc import Mapping, Sequence
from copy import replace

from proconsul.domain.mesh.config_entries.gateway_policy import (
    REDIRECT_ALWAYS,
    REDIRECT_NEVER,
    GatewayPolicyConfigEntry,
)
from proconsul.domain.mesh.edge.binding import GatewayBinding, ListenerBinding
from proconsul.domain.mesh.edge.hostnames import ANY_HOST, most_specific, patterns_for

HTTPS_PORT = 443
UNREDIRECTED_PATH = "/.well-known/acme-challenge/"
type Ports = Mapping[int, Sequence[ListenerBinding]]


def listeners_by_port(binding: GatewayBinding) -> Ports:
    """Returns the listeners of each port that agree with its first one in protocol and use of TLS.

    An unusable one has no routes, but keeps its hostname, so that no other listener gets its requests.
    """
    ports: dict[int, list[ListenerBinding]] = {}
    for bound in binding.listeners:
        sharing = ports.setdefault(bound.listener.port, [])
        if not sharing or scheme_of(sharing[0]) == scheme_of(bound):
            sharing.append(bound if bound.is_usable else replace(bound, attachments=()))
    return ports


def scheme_of(bound: ListenerBinding) -> str:
    """Returns "http", "https", "tcp" or "tls"."""
    plain, secure = ("http", "https") if bound.listener.route_protocol == "http" else ("tcp", "tls")
    return secure if bound.listener.tls.is_enabled else plain


def redirect_table(ports: Ports, port: int, policy: GatewayPolicyConfigEntry) -> dict[str, int]:
    """Returns the port of HTTPS, or 0 for no redirect, by a name, "*.suffix" or "*"."""
    if scheme_of(ports[port][0]) != "http" or policy.redirect_to_https == REDIRECT_NEVER:
        return {}
    secure: dict[str, int] = {}
    for other in secure_ports(ports):
        secure = (
            dict.fromkeys(routed_hostnames(ports[other]), policy.redirect_port or other) | secure
        )
    if policy.redirect_to_https == REDIRECT_ALWAYS:
        return {ANY_HOST: policy.redirect_port or HTTPS_PORT} | secure
    routed = routed_hostnames(ports[port])
    unrouted = {host: secure[host] for host in secure if routed.isdisjoint(patterns_for(host))}
    return unrouted | dict.fromkeys(routed, 0)


def secure_ports(ports: Ports) -> list[int]:
    """Returns the ports for HTTPS: first 443, and then the others in ascending order."""
    ordered = sorted(ports, key=lambda number: (number != HTTPS_PORT, number))
    return [number for number in ordered if scheme_of(ports[number][0]) == "https"]


def redirect_of(table: Mapping[str, int], host: str) -> int:
    """Returns the port to which a host in lower case is redirected, or 0. The most specific key decides."""
    return table.get(most_specific(table, host), 0)


def routed_hostnames(listeners: Sequence[ListenerBinding]) -> set[str]:
    """Returns the names and wildcards for which these listeners have a route."""
    return {name for bound in listeners for row in bound.attachments for name in row.hostnames}
