"""Tells which IP addresses lead to this machine, or mean something else on every machine."""

import errno
import socket
from contextlib import suppress
from functools import lru_cache
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network

type IpAddress = IPv4Address | IPv6Address

_UNROUTED = (
    "0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "::/96", "fe80::/10",
    # The metadata services of AWS, Google and Alibaba that are outside the link-local ranges.
    "fd00:ec2::/32", "fd20:ce::254/128", "100.100.100.200/32",
)  # fmt: skip
_NETWORKS = tuple(map(ip_network, _UNROUTED))


def parse_ip(host: str) -> IpAddress | None:
    """Returns one value for all spellings of an address, including IPv4-mapped ones; None for a name."""
    try:
        ip = ip_address(host)
    except ValueError:
        return None
    return (ip.ipv4_mapped or IPv6Address(ip.packed)) if isinstance(ip, IPv6Address) else ip


@lru_cache(maxsize=1 << 15)  # a gateway asks for each instance at every change
def is_routable(host: str) -> bool:
    """Returns False for a name, and for a loopback, unspecified, link-local or metadata address."""
    ip = parse_ip(host)
    return ip is not None and not any(ip in network for network in _NETWORKS)


def is_own(ip: IpAddress, *, if_unknown: bool = False) -> bool:
    """Returns True if the kernel routes the address to this machine. No packet is sent.

    Returns `if_unknown` if the process lacks the descriptors or the memory to ask.
    """
    if ip.is_loopback or ip.is_unspecified:
        return True
    family = socket.AF_INET if ip.version == 4 else socket.AF_INET6
    try:
        probe = socket.socket(family, socket.SOCK_DGRAM)
    except OSError as error:
        return if_unknown and error.errno != errno.EAFNOSUPPORT
    with suppress(OSError), probe:
        if ip.version == 4:  # otherwise the source would be the interface's first address
            probe.bind((str(ip), 0))
        probe.connect((str(ip), 9))  # with `ip_nonlocal_bind`, binding alone proves nothing
        return parse_ip(probe.getsockname()[0]) == ip
    return False


def is_broadcast(host: str) -> bool:
    """Returns True for the broadcast address of one of this machine's subnets. No packet is sent."""
    if not isinstance(ip := parse_ip(host), IPv4Address):
        return False
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.connect((str(ip), 9))
    except OSError as error:
        return error.errno == errno.EACCES  # The socket lacks SO_BROADCAST.
    return False


def can_bind(host: str) -> bool:
    """Returns True if `host` is an IP address of this machine."""
    try:
        address = ip_address(host)
    except ValueError:
        return False
    family = socket.AF_INET if address.version == 4 else socket.AF_INET6
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        try:
            probe.bind((host, 0))
        except OSError:
            return False
    return True


def is_unassigned(host: str) -> bool:
    """Returns True if binding the IP address fails only because no interface has it at present."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.bind((host, 0))
    except OSError as error:
        return error.errno == errno.EADDRNOTAVAIL
    return False
