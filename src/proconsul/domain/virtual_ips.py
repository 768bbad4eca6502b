"""The virtual IPs by which transparent proxies recognize services, and the messages about them.

Consul counts upwards and reuses free addresses. Here, an address follows from a hash of the name, so a cached
address does not lead to another service after a deregistration or a restore. The table resolves collisions.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Container
from ipaddress import IPv4Network
from typing import TypeAlias

from msgspec import Struct, field
from msgspec.structs import replace

from proconsul.domain.base import GoStruct
from proconsul.domain.catalog import Upstream
from proconsul.domain.config_entries.destination import DestinationConfig
from proconsul.domain.options import QueryMeta, QueryOptions, WriteRequest
from proconsul.domain.system_metadata import Record
from proconsul.util.gocase import go_lower

VIRTUAL_NETWORK = IPv4Network("240.0.0.0/4")
RESERVED_NETWORKS = (VIRTUAL_NETWORK, IPv4Network("127.0.0.0/8"))
"""No registration or config entry can claim these addresses."""


class VirtualIP(Struct, frozen=True, omit_defaults=True):
    """The addresses of one service. No other service has any of them."""

    service: str
    address: str
    manual: tuple[str, ...] = ()


VirtualIPTable: TypeAlias = dict[str, VirtualIP]
"""By the service's name in lower case."""
VIRTUAL_IPS = Record("virtual-ips", VirtualIPTable)


def free_address(service: str, taken: Container[str]) -> str:
    """Returns the first address in the service's hash sequence that is not taken."""
    digest = go_lower(service).encode(errors="replace")
    while True:
        digest = hashlib.sha256(digest).digest()
        offset = 1 + int.from_bytes(digest) % (VIRTUAL_NETWORK.num_addresses - 2)
        if (address := str(VIRTUAL_NETWORK[offset])) not in taken:
            return address


def allocate(table: VirtualIPTable, services: Collection[str]) -> VirtualIPTable:
    """Returns a table that also has these services. Existing addresses stay as they are."""
    table, taken = dict(table), {row.address for row in table.values()}
    for service in sorted(services):
        key = go_lower(service)
        if key not in table:
            table[key] = VirtualIP(service, free_address(service, taken))
            taken.add(table[key].address)
        elif table[key].service not in services:  # it is spelled differently now
            table[key] = replace(table[key], service=service)
    return table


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


class ManualVIPsRequest(WriteRequest, frozen=True, gc=False):
    """Replaces the further addresses of a service, such as its cluster IP in Kubernetes."""

    datacenter: str = ""
    service: str = ""
    manual_vips: list[str] | None = field(default=None, name="ManualVIPs")


class ManualVIPsResponse(GoStruct, frozen=True, gc=False):
    found: bool = False
    unassigned_from: tuple[str, ...] = ()
