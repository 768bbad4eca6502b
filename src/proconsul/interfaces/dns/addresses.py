"""Addresses and weights of instances as answers show them (agent/translate_addr.go), without I/O."""

import ipaddress
import re
from functools import lru_cache

from proconsul.domain.catalog.tagged_addresses import (
    ANY_FAMILY,
    IPV4,
    IPV6,
    Families,
    choose_address,
    choose_service_address,
    wan_port,
)
from proconsul.domain.catalog.types import (
    NODE_MAINTENANCE,
    SERVICE_MAINTENANCE_PREFIX,
    CheckServiceNode,
    HealthCheck,
    Node,
    NodeService,
)
from proconsul.domain.mesh.local_listeners import is_outbound_only
from proconsul.interfaces.dns.settings import DnsSettings
from proconsul.wire import dns

_FAMILIES: dict[int, Families] = {dns.A: IPV4, dns.AAAA: IPV6}
_ADDRESSES_KEPT = 4096
_IP_CHARS_MAX = 45
_IPV4 = re.compile(r"(?:(?:25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])(?:\.(?!$)|$)){4}")
"""Recognises an IPv4 address, the usual case, ten times as fast as `ipaddress`."""


@lru_cache(_ADDRESSES_KEPT)
def ip_bytes(text: str) -> bytes | None:
    """Returns the 4 or 16 bytes of an IP address, or None if the text is none.

    An IPv4 address within an IPv6 one has 4 bytes.
    """
    if len(text) > _IP_CHARS_MAX:
        return None
    if _IPV4.fullmatch(text):
        return bytes(map(int, text.split(".")))
    try:
        ip = ipaddress.ip_address(text)
    except ValueError:
        return None
    if isinstance(ip, ipaddress.IPv6Address):
        if ip.scope_id:
            return None
        return ip.ipv4_mapped.packed if ip.ipv4_mapped is not None else ip.packed
    return ip.packed


def node_address(settings: DnsSettings, node: Node, qtype: int) -> str:
    """Returns the address at which this datacenter reaches the node."""
    if not node.tagged_addresses:
        return node.address
    wan = settings.translate_wan_addrs and node.datacenter != settings.datacenter
    families = _FAMILIES.get(qtype, ANY_FAMILY)
    return choose_address(node.address, node.tagged_addresses, families, wan=wan)


def service_address(settings: DnsSettings, dc: str, service: NodeService, qtype: int) -> str:
    """Returns the service's own address, or "" if it has none. `dc` is the service's datacenter."""
    if not service.tagged_addresses:
        return service.address
    wan = settings.translate_wan_addrs and dc != settings.datacenter
    families = _FAMILIES.get(qtype, ANY_FAMILY)
    return choose_service_address(service.address, service.tagged_addresses, families, wan=wan)


def service_port(settings: DnsSettings, dc: str, service: NodeService) -> int:
    """Returns the service's port. For another datacenter this is the port of its WAN address."""
    if settings.translate_wan_addrs and dc != settings.datacenter:
        return wan_port(service.port, service.tagged_addresses)
    return service.port


def is_healthy(instance: CheckServiceNode, *, only_passing: bool) -> bool:
    """Returns True if answers include the instance."""
    for check in instance.checks or ():
        if check.status == "critical" or (only_passing and check.status != "passing"):
            return False
    return not is_outbound_only(instance.service.meta)


def weight(instance: CheckServiceNode) -> int:
    """Returns the weight for the combined state of the instance's checks (`findWeight`)."""
    service = instance.service
    states = {_state(service, check) for check in instance.checks or ()}
    if "unknown" in states:
        return 1
    if "critical" in states:
        return 0
    if service.weights is None:
        return 1
    return service.weights.warning if "warning" in states else service.weights.passing


def _state(service: NodeService, check: HealthCheck) -> str:
    """Returns the state with which a check counts for the weight of a service."""
    if check.service_name not in {service.service, ""}:
        return "passing"
    if check.check_id == NODE_MAINTENANCE or check.check_id.startswith(SERVICE_MAINTENANCE_PREFIX):
        return "critical"
    return check.status if check.status in {"passing", "warning", "critical"} else "unknown"
