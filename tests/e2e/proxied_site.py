"""A hub, and a factory whose network has no DNS, and no way out but Squid."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from tests.e2e.nat_sites import ROUTER_ADDRESS, behind
from tests.e2e.typed_machines import Machine, some_machines
from tests.support import peers
from tests.support.squid import Squid, running_squid

HUB_NAME = "hq.example.com"


class ProxiedSite(NamedTuple):
    hub: Machine
    factory: Machine
    squid: Squid
    gate: Machine


@contextmanager
def proxied_site(directory: Path, ports: str = "443") -> Iterator[ProxiedSite]:
    """Squid's machine is in both networks, and forwards no packet. It connects only to `ports`."""
    peers.namespaces()
    with some_machines(directory, (1, 2)) as (hub, gate):
        gate.types(
            f"ip link add bridge up type bridge && ip addr add {ROUTER_ADDRESS}/24 dev bridge"
            " && echo 0 > /proc/sys/net/ipv4/ip_forward"
        )
        with (
            behind(gate, directory / "factory", 102) as factory,
            running_squid(gate.namespace, ROUTER_ADDRESS, {HUB_NAME: hub.address}, ports) as squid,
        ):
            factory.types("ip route delete default")
            yield ProxiedSite(hub, factory, squid, gate)
