"""The addresses of this machine, and the one that it advertises by default.

`sockaddr_functions` and `sockaddr_template` implement templates that choose addresses.
"""

from __future__ import annotations

import ctypes
import ipaddress
import socket
import struct
from pathlib import Path
from typing import NamedTuple

IpAddress = ipaddress.IPv4Address | ipaddress.IPv6Address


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
IFF_MULTICAST = 0x1000
_ROUTES = Path("/proc/net/route")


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
    default = default_interface()
    try:
        node = head
        while node:
            entry = node.contents
            address = _sockaddr(entry.addr)
            if address is not None:
                # Labels of IPv4 addresses ("eth0:1") are not interfaces
                name = entry.name.decode().partition(":")[0]
                mask = _sockaddr(entry.netmask)
                found.append(
                    Interface(
                        name,
                        address,
                        up=bool(entry.flags & IFF_UP),
                        mask_bits=int(mask or 0).bit_count(),
                        flags=entry.flags,
                        has_default_route=name == default,
                    )
                )
            node = entry.next
    finally:
        libc.freeifaddrs(head)
    names = [name for _, name in sorted(socket.if_nameindex())]
    return sorted(found, key=lambda i: names.index(i.name) if i.name in names else len(names))


def default_interface() -> str:
    """Returns the interface of the IPv4 default route with the lowest metric; "" if there is none."""
    try:
        rows = [line.split() for line in _ROUTES.read_text().splitlines()[1:]]
    except OSError:
        return ""
    defaults = [(int(row[6]), row[0]) for row in rows if row[1] == row[7] == "00000000"]
    return min(defaults, key=lambda route: route[0], default=(0, ""))[1]


def _sockaddr(pointer: int | None) -> IpAddress | None:
    if not pointer:
        return None
    (family,) = struct.unpack("=H", ctypes.string_at(pointer, 2))
    if family == socket.AF_INET:
        return ipaddress.IPv4Address(ctypes.string_at(pointer + 4, 4))
    if family == socket.AF_INET6:
        return ipaddress.IPv6Address(ctypes.string_at(pointer + 8, 16))
    return None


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
