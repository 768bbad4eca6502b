"""The virtual IPs by which transparent proxies recognize services, and the messages about them.

The rows are Consul's (`agent/consul/state/catalog_schema.go`). `state.virtual_ips` allocates them.
"""

from copy import replace
from functools import lru_cache
from ipaddress import IPv4Network
from typing import Annotated

from msgspec import UNSET, Raw, Struct, UnsetType, field

from proconsul.compat.capabilities import Capability
from proconsul.domain.base import NIL, GoStruct, Uint64, bytes_of, raw_bytes
from proconsul.domain.catalog.types import NodeService, Upstream
from proconsul.domain.errors import DomainError
from proconsul.domain.mesh import requests as mesh_requests
from proconsul.domain.mesh.config_entries.destination import DestinationConfig
from proconsul.domain.options import QueryMeta, QueryOptions, WriteRequest
from proconsul.domain.system_metadata import Record

DEFAULT_NETWORK = IPv4Network("240.0.0.0/4")
"""The range of virtual IPs unless `VIRTUAL_RANGE` has another one. No range is larger."""
LOOPBACK_NETWORK = IPv4Network("127.0.0.0/8")
ENABLED = "virtual-ips"
ENABLED_FOR_GATEWAYS = "virtual-ips-term-gateway"
FLAGS = (ENABLED, ENABLED_FOR_GATEWAYS)
"""The keys of the system metadata that turn allocation on."""
TAG = "consul-virtual"
"""The tagged address of a sidecar. A terminating gateway has one for each service, with `GATEWAY_TAG`."""
GATEWAY_TAG = f"{TAG}:"


class VirtualRange(Struct, frozen=True):
    """The range that a leader has taken from `connect.virtual_ip_cidr_v4`."""

    cidr: Annotated[str, Capability.VIRTUAL_IP_RANGE] = ""


VIRTUAL_RANGE = Record("virtual-ip-range", VirtualRange)


@lru_cache(maxsize=4)
def network_in_record(value: str) -> IPv4Network:
    """Returns the range in an encoded `VIRTUAL_RANGE`, or the default if that is empty or damaged."""
    try:
        return IPv4Network(VIRTUAL_RANGE.decode(value).cidr)
    except DomainError, ValueError:
        return DEFAULT_NETWORK


def reserved_networks(virtual: IPv4Network) -> tuple[IPv4Network, ...]:
    """Returns the addresses that no registration or config entry can claim, given the virtual IPs' range."""
    return virtual, LOOPBACK_NETWORK


class AddressOwner(mesh_requests.PeeredServiceName, frozen=True, gc=False):
    """A service of this datacenter, or one that is imported from `peer`."""

    name: str | UnsetType = UNSET
    """Snapshots of Consul 1.11 and 1.12 have this in place of `service_name`."""


class ServiceVirtualIP(GoStruct, frozen=True, gc=False):
    """The addresses of one service. As a command, it replaces `manual_ips`."""

    service: AddressOwner = AddressOwner()
    raw_ip: Raw = field(default=NIL, name="IP")
    """The offset in the range, as the 16 bytes of a `net.IP`."""
    manual_ips: list[str] | None = field(default=None, name="ManualIPs")
    create_index: Uint64 = 0
    modify_index: Uint64 = 0

    @property
    def name(self) -> str:
        """The service's name, as it was spelled when the address was allocated."""
        return self.service.service_name.name

    def address_in(self, network: IPv4Network) -> str:
        """Returns the address, given the datacenter's range."""
        return str(network[offset_of(self.raw_ip) % network.num_addresses])


class FreeVirtualIP(GoStruct, frozen=True, gc=False):
    """An offset that was released, or with `is_counter`, how many offsets were ever taken or skipped."""

    raw_ip: Raw = field(default=NIL, name="IP")
    is_counter: bool = False


def offset_of(raw_ip: Raw) -> int:
    """Returns the offset in a row. Raises `WireError` if the field does not hold bytes."""
    return int.from_bytes(bytes_of(raw_ip)[-4:]) % DEFAULT_NETWORK.num_addresses


def raw_offset(offset: int) -> Raw:
    """Returns an offset as an IPv4-mapped IPv6 address, which is how Go stores it."""
    return raw_bytes((0xFFFF << 32 | offset).to_bytes(16))


def without_virtual_tags(service: NodeService) -> NodeService:
    """Returns an instance without the tagged addresses that servers add to it."""
    tagged = service.tagged_addresses or {}
    own = {tag: address for tag, address in tagged.items() if tag.partition(":")[0] != TAG}
    return replace(service, tagged_addresses=own or None)


class ImplicitUpstream(GoStruct, frozen=True, gc=False):
    """A service that intentions allow a transparent proxy to call. It has addresses or a destination."""

    settings: Upstream = Upstream()
    addresses: tuple[str, ...] = ()
    destination: DestinationConfig | None = None


class ImplicitUpstreamsRequest(QueryOptions, frozen=True, gc=False):
    datacenter: str = ""
    service_name: str = ""
    gateway_mode: str = ""


class IndexedImplicitUpstreams(QueryMeta, frozen=True, gc=False):
    upstreams: tuple[ImplicitUpstream, ...] = ()
    mesh_destinations_only: bool = False
    mutual_tls_mode: str = ""
    peers: tuple[str, ...] | UnsetType = UNSET
    """The peers whose services may be called, too. Their own intentions decide."""
    network: str | UnsetType = UNSET
    """The range of virtual IPs, unless it is the default."""


class ManualVIPsRequest(WriteRequest, frozen=True, gc=False):
    """Replaces the further addresses of a service, such as its cluster IP in Kubernetes."""

    datacenter: str = ""
    service: str = ""
    manual_vips: list[str] | None = field(default=None, name="ManualVIPs")


class ManualVIPsResponse(GoStruct, frozen=True, gc=False):
    found: bool = False
    unassigned_from: list[AddressOwner] | None = None
