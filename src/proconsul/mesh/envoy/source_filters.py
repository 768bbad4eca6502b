"""The filters by which a mesh gateway lets only its own callers out of the datacenter.

Peers and other datacenters choose the addresses of their routes. If they could also call those routes, they
could reach any address through our gateway. Each list of callers is a resource of its own (ECDS), so that a
change closes no connection.

Servers may use all names, and proxies only those of services. `federation_source_cidrs` only adds callers, so
a mistake in it cannot block the replication of its correction. A gateway responds to three reserved names, of
which two are behind these filters. Diagnoses can thus tell a refusal from a broken link.

Filtering the destinations would not do. Many WANs have private addresses. And if a gateway refused the
addresses in our catalog, any service's token could cut off a datacenter by registering its address. Verifying
a peer's addresses by TLS health checks would need a handshake for each service and address, by which the peer
could make our gateway flood a third party.

See docs/design/tunnels.md.
"""

from collections.abc import Iterable, Sequence
from functools import lru_cache
from ipaddress import ip_network
from typing import NamedTuple

from envoy.config.core.v3.address_pb2 import CidrRange
from envoy.config.core.v3.extension_pb2 import TypedExtensionConfig
from envoy.config.listener.v3.listener_components_pb2 import Filter
from envoy.config.rbac.v3.rbac_pb2 import Policy
from envoy.extensions.filters.network.rbac.v3.rbac_pb2 import RBAC

from proconsul.mesh.envoy.assembly import Part
from proconsul.mesh.envoy.listeners import connect_after_data
from proconsul.mesh.envoy.resources import FROM_AGENT, XdsResource, encode, pack


class Sources(NamedTuple):
    """The callers of the routes to services, and of those to servers, as IP addresses or CIDR blocks."""

    of_services: frozenset[str] = frozenset()
    of_servers: frozenset[str] = frozenset()


def guarded(name: str, *filters: Filter) -> list[Filter]:
    """Returns the filters of a chain, behind the `source_filter` with this name.

    RBAC decides when the first data arrives, so a TCP proxy is changed not to connect before that.
    """
    guard = Filter(
        name=name,
        config_discovery={"config_source": FROM_AGENT, "type_urls": [pack(RBAC()).type_url]},
    )
    connect_after_data(filters)
    return [guard, *filters]


def source_filter(name: str, sources: Iterable[str], public_domains: Sequence[str] = ()) -> Part:
    """Yields a filter that admits `sources`, and any caller whose server name is in `public_domains`."""
    rbac = RBAC(stat_prefix=f"{name}.", rules={"action": "ALLOW"})
    if principals := b"".join(map(_principal, sorted(sources))):
        policy = rbac.rules.policies["callers"]
        policy.permissions.add(any=True)
        policy.MergeFromString(principals)
    if public_domains:
        policy = rbac.rules.policies["public"]
        policy.principals.add(any=True)
        for domain in public_domains:
            policy.permissions.add(requested_server_name={"exact": domain})
            policy.permissions.add(requested_server_name={"suffix": f".{domain}"})
    yield XdsResource.of(name, TypedExtensionConfig(name=name, typed_config=pack(rbac)))


@lru_cache(maxsize=1 << 15)
def _principal(source: str) -> bytes:
    """Returns an encoded policy with one principal. Protobuf merges messages that are concatenated."""
    network = ip_network(source)
    block = CidrRange(address_prefix=str(network[0]), prefix_len={"value": network.prefixlen})
    return encode(Policy(principals=[{"direct_remote_ip": block}]))
