"""The addresses behind a cluster, as Envoy gets them (EDS). Follows agent/xds/endpoints.go."""

import re
from collections.abc import Iterable
from functools import lru_cache

from envoy.config.core.v3.health_check_pb2 import HEALTHY, UNHEALTHY
from envoy.config.endpoint.v3 import endpoint_components_pb2, endpoint_pb2
from msgspec import Struct

from proconsul.mesh.envoy.resources import XdsResource
from proconsul.util.address import Address, is_ip

WEIGHT_MAX = 128
OVERPROVISIONING_PERCENT = 1_000_000
"""With this factor, a priority keeps all traffic as long as one of 10,000 endpoints is healthy."""
RELAY_MATCH = {"relay": True}
_HOST = re.compile(r"[\w.:-]{1,253}", re.ASCII)


class ClusterEndpoint(Struct, frozen=True, order=True, gc=False):
    """One address behind a cluster. `host` is an IP literal or a host name."""

    host: str
    port: int
    healthy: bool = True
    weight: int = 1
    name: str = ""
    """The host name that the agent has resolved to `host`. Envoy needs it to rewrite `Host`."""
    behind: Address | tuple[()] = ()
    """The address of a gateway for which this one stands in, because only an HTTP proxy leads there."""

    @property
    def registered(self) -> Address:
        """The host and the port that the catalog has."""
        return self.behind or (self.name or self.host, self.port)


class Priority(Struct, frozen=True):
    """Endpoints that get traffic only if no earlier priority has a healthy one."""

    endpoints: tuple[ClusterEndpoint, ...]
    datacenter: str = ""
    zone: str = ""
    """If it is set, Envoy counts the HTTP responses of these endpoints under this name, too."""
    is_relay: bool = False
    """True for the gateways of a relay, whose metadata then match `RELAY_MATCH`."""
    skips_checks: bool = False
    """True if the cluster's active health checks leave these endpoints out."""


def preferring_healthy(endpoints: tuple[ClusterEndpoint, ...]) -> Priority:
    """Returns the healthy instances, or all if there is none.

    A gateway that has ejected the healthy endpoints tries all that it knows, even those in maintenance.
    """
    return Priority(tuple(row for row in endpoints if row.healthy) or endpoints)


@lru_cache(maxsize=32)  # the proxies of one agent often have the same upstreams
def assignment(cluster: str, priorities: tuple[Priority, ...]) -> tuple[XdsResource, bool]:
    """Returns the endpoints of a cluster, and whether one of them has a host name.

    Envoy accepts an address only once in a cluster. It stays in the first priority in which it is healthy.
    """
    message = endpoint_pb2.ClusterLoadAssignment(cluster_name=cluster)
    message.policy.overprovisioning_factor.value = OVERPROVISIONING_PERCENT
    members = []
    for number, priority in enumerate(priorities):
        group = message.endpoints.add(
            priority=number, locality={"region": priority.datacenter, "zone": priority.zone}
        )
        members.append(group.lb_endpoints)
    # Filling one message and copying it is several times faster than making a new one.
    member = endpoint_components_pb2.LbEndpoint()
    address = member.endpoint.address.socket_address
    weight = member.load_balancing_weight
    has_names = False
    for number, endpoint in _distinct(priorities):
        address.address = endpoint.host
        address.port_value = endpoint.port
        member.health_status = HEALTHY if endpoint.healthy else UNHEALTHY
        weight.value = min(max(endpoint.weight, 1), WEIGHT_MAX)
        members[number].append(member)
        if endpoint.name:
            members[number][-1].endpoint.hostname = endpoint.name
        if priorities[number].skips_checks:
            members[number][-1].endpoint.health_check_config.disable_active_health_check = True
        if priorities[number].is_relay:
            members[number][-1].metadata.filter_metadata["envoy.transport_socket_match"].update(
                RELAY_MATCH
            )
        has_names = has_names or not is_ip(endpoint.host)
    return XdsResource.of(cluster, message), has_names


def _distinct(priorities: Iterable[Priority]) -> Iterable[tuple[int, ClusterEndpoint]]:
    """Leaves out duplicates, and endpoints without a usable address, for which Envoy would reject all."""
    found: dict[tuple[str, int], tuple[int, ClusterEndpoint]] = {}
    for number, priority in enumerate(priorities):
        for endpoint in sorted(filter(_is_usable, priority.endpoints)):
            earlier = found.get((endpoint.host, endpoint.port))
            if earlier is None or (endpoint.healthy and not earlier[1].healthy):
                found[endpoint.host, endpoint.port] = (number, endpoint)
    return found.values()


def _is_usable(endpoint: ClusterEndpoint) -> bool:
    return _HOST.fullmatch(endpoint.host) is not None and 0 < endpoint.port < 65536
