"""Chooses among the tagged addresses of nodes and services, for DNS and HTTP (agent/translate_addr.go).

`wan` is True if `translate_wan_addrs` is set and the row is from another datacenter.
"""

from collections.abc import Mapping

from proconsul.domain.catalog.types import ServiceAddress

type Families = tuple[str, ...]
"""The acceptable kinds of IP addresses, the preferred one first."""
type ServiceAddresses = Mapping[str, ServiceAddress] | None

IPV4 = ("ipv4",)
IPV6 = ("ipv6",)
ANY_FAMILY = ("ipv6", "ipv4")
_TAGS = ("lan_ipv4", "lan_ipv6", "wan", "wan_ipv4", "wan_ipv6")


def choose_address(
    address: str, tagged: Mapping[str, str] | None, families: Families = ANY_FAMILY, *, wan: bool
) -> str:
    """Returns the address that is tagged with one of the families, or else the general one."""
    if not tagged:
        return address
    for family in families:
        lan = tagged.get(f"lan_{family}", "")
        if found := (tagged.get(f"wan_{family}", lan) if wan else lan):
            return found
    return tagged.get("wan", address) if wan else address


def choose_service_address(
    address: str, tagged: ServiceAddresses, families: Families = ANY_FAMILY, *, wan: bool
) -> str:
    """Returns the service's own address, or "" if it has none."""
    hosts = {tag: tagged[tag].address for tag in _TAGS if tag in tagged} if tagged else None
    return choose_address(address, hosts, families, wan=wan)


def wan_port(port: int, tagged: ServiceAddresses) -> int:
    """Returns the port of the WAN address if that has one, or else `port`."""
    return (tagged["wan"].port or port) if tagged and "wan" in tagged else port
