"""The addresses of this machine, and the one that it advertises by default.

`sockaddr_functions` and `sockaddr_template` implement templates that choose addresses.
"""

import ctypes
import ipaddress
import socket
from typing import NamedTuple

from proconsul.runtime import portable

type IpAddress = ipaddress.IPv4Address | ipaddress.IPv6Address


class Interface(NamedTuple):
    """One address of a network interface."""

    name: str
    address: IpAddress
    up: bool
    mask_bits: int = 0
    """The length of the network's prefix."""
    flags: int = 0
    """`IFF_*` in netdevice(7)."""
    has_default_route: bool = False


_PRIVATE_V4 = tuple(
    ipaddress.ip_network(net)
    for net in (
        "10.0.0.0/8",
        "100.64.0.0/10",
        "127.0.0.0/8",
        "169.254.0.0/16",
        "172.16.0.0/12",
        "192.0.0.0/24",
        "192.0.2.0/24",
        "192.168.0.0/16",
    )
)
IFF_UP = 0x1
IFF_BROADCAST = 0x2
IFF_LOOPBACK = 0x8
IFF_POINTTOPOINT = 0x10
IFF_MULTICAST = portable.IFF_MULTICAST


class _IfAddrs(ctypes.Structure):
    pass


_IfAddrs._fields_ = [
    ("next", ctypes.POINTER(_IfAddrs)),
    ("name", ctypes.c_char_p),
    ("flags", ctypes.c_uint),
    ("addr", ctypes.c_void_p),
    ("netmask", ctypes.c_void_p),
    ("ifu", ctypes.c_void_p),
    ("data", ctypes.c_void_p),
]


def interfaces() -> list[Interface]:
    """Returns the addresses of this machine in the order of its interfaces, from getifaddrs(3).

    Raises OSError.
    """
    libc = ctypes.CDLL(None, use_errno=True)
    head = ctypes.POINTER(_IfAddrs)()
    if libc.getifaddrs(ctypes.byref(head)) != 0:
        raise OSError(ctypes.get_errno(), "getifaddrs failed")
    found: list[Interface] = []
    default = portable.default_interface()
    try:
        node = head
        while node:
            entry = node.contents
            if entry.addr and (ip := portable.read_interface_address(entry.addr, entry.netmask)):
                packed, mask_bits = ip
                # Labels of IPv4 addresses ("eth0:1") are not interfaces
                name = entry.name.decode().partition(":")[0]
                found.append(
                    Interface(
                        name,
                        ipaddress.ip_address(packed),
                        up=bool(entry.flags & IFF_UP),
                        mask_bits=mask_bits,
                        flags=entry.flags,
                        has_default_route=name == default,
                    )
                )
            node = entry.next
    finally:
        libc.freeifaddrs(head)
    names = [name for _, name in sorted(socket.if_nameindex())]
    return sorted(found, key=lambda i: names.index(i.name) if i.name in names else len(names))


def is_private(address: IpAddress) -> bool:
    """Returns True for IPv4 addresses in the blocks of RFC 6890 that `ipaddr/detect.go` counts as private."""
    return any(address in net for net in _PRIVATE_V4 if net.version == address.version)


def private_ipv4(table: list[Interface]) -> list[str]:
    """Returns candidates for the advertise address, if it is not set (ipaddr.GetPrivateIPv4).

    As in Consul, loopback addresses are used only if there is nothing else.
    """
    found = [i.address for i in table if i.up and i.address.version == 4 and is_private(i.address)]
    outside = [a for a in found if not a.is_loopback]
    return list(dict.fromkeys(str(a) for a in outside or found))


def public_ipv6(table: list[Interface]) -> list[str]:
    """Returns candidates if the bind address is `::` (ipaddr.GetPublicIPv6)."""
    return [
        str(i.address) for i in table if i.up and i.address.version == 6 and i.address.is_global
    ]
