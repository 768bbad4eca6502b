"""Addresses and weights of instances as answers show them (agent/translate_addr.go), without I/O."""

from __future__ import annotations

import ipaddress
import re
from functools import lru_cache

from proconsul.domain.catalog import (
    NODE_MAINTENANCE,
    SERVICE_MAINTENANCE_PREFIX,
    CheckServiceNode,
    HealthCheck,
    Node,
    NodeService,
)
from proconsul.interfaces.dns.settings import DnsSettings
from proconsul.wire import dns

LAN_IPV4, LAN_IPV6 = "lan_ipv4", "lan_ipv6"
WAN, WAN_IPV4, WAN_IPV6 = "wan", "wan_ipv4", "wan_ipv6"
_TAGS = (LAN_IPV4, LAN_IPV6, WAN, WAN_IPV4, WAN_IPV6)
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


def _chosen(qtype: int, default: str, v4: str, v6: str) -> str:
    """Returns the tagged address for the question: IPv4 for A, IPv6 for AAAA, or either, IPv6 first."""
    if v6 and qtype != dns.A:
        return v6
    if v4 and qtype != dns.AAAA:
        return v4
    return default


def node_address(settings: DnsSettings, node: Node, qtype: int) -> str:
    """Returns the address at which this datacenter reaches the node."""
    tagged = node.tagged_addresses or {}
    default, v4, v6 = node.address, tagged.get(LAN_IPV4, ""), tagged.get(LAN_IPV6, "")
    if settings.translate_wan_addrs and node.datacenter != settings.datacenter:
        default, v4 = tagged.get(WAN, default), tagged.get(WAN_IPV4, v4)
        v6 = tagged.get(WAN_IPV6, v6)
    return _chosen(qtype, default, v4, v6)


def service_address(settings: DnsSettings, dc: str, service: NodeService, qtype: int) -> str:
    """Returns the service's own address, or "" if it has none. `dc` is the service's datacenter."""
    given = service.tagged_addresses
    tagged = {tag: given[tag].address for tag in _TAGS if tag in given} if given else {}
    default, v4, v6 = service.address, tagged.get(LAN_IPV4, ""), tagged.get(LAN_IPV6, "")
    if settings.translate_wan_addrs and dc != settings.datacenter:
        default, v4 = tagged.get(WAN, default), tagged.get(WAN_IPV4, v4)
        v6 = tagged.get(WAN_IPV6, v6)
    return _chosen(qtype, default, v4, v6)


def service_port(settings: DnsSettings, dc: str, service: NodeService) -> int:
    """Returns the service's port. For another datacenter this is the port of its WAN address."""
    if settings.translate_wan_addrs and dc != settings.datacenter:
        wan = (service.tagged_addresses or {}).get(WAN)
        if wan is not None and wan.port:
            return wan.port
    return service.port


def is_healthy(instance: CheckServiceNode, *, only_passing: bool) -> bool:
    """Returns True if answers include the instance."""
    return not any(
        check.status == "critical" or (only_passing and check.status != "passing")
        for check in instance.checks or ()
    )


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
