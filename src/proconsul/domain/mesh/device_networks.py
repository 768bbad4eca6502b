"""The networks within which a machine may serve declared devices, and the addresses that it never may.

Servers apply these rules to the addresses in an entry. A machine applies them again after DNS.
"""

from collections.abc import Collection, Iterable
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network

from proconsul.util.refusal import Refusal

NETWORKS_MAX = 32
_LIMITED_BROADCAST = IPv4Address("255.255.255.255")
_NAT64 = IPv6Network("64:ff9b::/96")
"""A translator forwards these to the IPv4 address in their last 32 bits (RFC 6052)."""


def parse_networks(texts: Iterable[str]) -> tuple[str, ...]:
    """Returns networks or single addresses in CIDR form, sorted. Raises ValueError."""
    networks = {_parse_network(text) for text in texts}
    if len(networks) > NETWORKS_MAX:
        raise ValueError(f"a machine has at most {NETWORKS_MAX} networks of devices")
    return tuple(sorted(map(str, networks)))


def _parse_network(text: str) -> IPv4Network | IPv6Network:
    try:
        network = ip_network(text, strict=False)
    except ValueError:
        network = None
    if network is None or "%" in text:
        raise ValueError(f"{text[:64]!r} is not a network such as 192.168.1.0/24")
    # A mistyped single address must not open its whole network.
    if network.network_address != ip_address(text.partition("/")[0]):
        raise ValueError(f"{text} has bits beyond its prefix: give {network}, or one address")
    return network


def special_address(text: str) -> Refusal | None:
    """Returns why no device can have an IP address, or None. Raises ValueError for a host name."""
    address = _unmapped(text)
    if address in _NAT64:
        address = IPv4Address(address.packed[-4:])
    if address.is_loopback or address.is_unspecified:
        return Refusal(f"{text} is an address of the serving machine itself")
    if address.is_link_local or "%" in text:
        return Refusal(f"{text} is a link-local address")
    if is_group_address(text):
        return Refusal(f"{text} is not the address of a single host")
    return None


def is_group_address(host: str) -> bool:
    """Returns True for a multicast address, and for the broadcast address of all networks."""
    try:
        address = _unmapped(host)
    except ValueError:
        return False
    return address.is_multicast or address == _LIMITED_BROADCAST


def address_problem(text: str, networks: Collection[str]) -> Refusal | None:
    """Returns why a machine with these networks may not reach an IP address, or None."""
    if refusal := special_address(text):
        return refusal
    address = _unmapped(text)
    if any(address in ip_network(network) for network in networks):
        return None
    return Refusal(f"{text} is outside its networks ({', '.join(networks)})")


def broadcast_problem(text: str, networks: Collection[str]) -> Refusal | None:
    """Returns a refusal if an IP address is the broadcast address of the smallest network that has it.

    A router may pass such a datagram to all hosts, although the machine's kernel sees an ordinary address.
    """
    address = _unmapped(text)
    containing = (row for row in map(ip_network, networks) if address in row)
    network = min(containing, key=lambda row: row.num_addresses, default=None)
    has_broadcast = isinstance(network, IPv4Network) and network.num_addresses > 2  # RFC 3021
    if network and has_broadcast and address == network.broadcast_address:
        return Refusal(f"{text} is the broadcast address of {network}")
    return None


def _unmapped(text: str) -> IPv4Address | IPv6Address:
    address = ip_address(text)
    return getattr(address, "ipv4_mapped", None) or address
