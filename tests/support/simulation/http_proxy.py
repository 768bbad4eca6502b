"""A site whose only way out is an HTTP proxy.

The proxy speaks no CONNECT. A connection through it only has the proxy's machine as its source.
"""

from typing import NamedTuple

from proconsul.util.address import Address
from proconsul.util.gourl import Url
from tests.support.simulation.kernel import current
from tests.support.simulation.network import Host, Nat
lazy from tests.support.simulation.federation import Federation
lazy from tests.support.simulation.machine import Machine


class Tunnel(NamedTuple):
    """Stands for the socket of a tunnel. The event loop connects it."""

    proxy: Host
    target: Address


def tunnel_to(proxy: Url, target: Address) -> Tunnel:
    return Tunnel(current().host.network.hosts[proxy.host], target)


async def open_tunnel(proxy: Url, target: Address, _deadline: float) -> Tunnel:
    return tunnel_to(proxy, target)


def add_proxied_site(federation: Federation, datacenter: str, name: str) -> None:
    """Invites an outbound-only full member of one machine, which can dial no other site's gateway."""
    network = federation.network
    federation.spokes.add(datacenter)
    network.nats[datacenter] = Nat(federation.new_address())
    proxy = Machine(federation, "proxy", datacenter, "gateway")
    machine = federation.machine(datacenter, name, "server,gateway")
    firewall = network.firewall
    network.firewall = lambda source, target, address: (
        source is not machine and firewall(source, target, address)
    )
    invitation = federation.invite(datacenter, "-outbound-only -uses 1 -role server,gateway")
    federation.join(machine, invitation, f"-http-proxy http://{proxy.address}:3128")
    federation.until(lambda: federation.server().put(f"/v1/kv/probe?dc={datacenter}"))
