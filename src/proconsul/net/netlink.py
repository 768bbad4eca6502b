"""Asks Linux about this network namespace, by rtnetlink(7) and sock_diag(7). It needs no privileges.

All functions raise `OSError` if the system does not offer this.
"""

import os
import socket
import struct
from collections.abc import Collection, Iterator
from ipaddress import ip_address, ip_network

from proconsul.runtime import portable

_ROUTE = 0
_SOCK_DIAG = 4
_ERROR = 2
_DONE = 3
_GET_LINK = 18
_DIAG_BY_FAMILY = 20
_GET_ADDRESS = 22
_GET_ROUTE = 26
_DUMP_REQUEST = 0x301
_IFLA_MASTER = 10
_IFLA_LINKINFO = 18
_IFLA_INFO_KIND = 1
_IFA_ADDRESS = 1
_RTA_OIF = 4
_RTA_GATEWAY = 5
_TYPE_MASK = 0x3FFF
_TCP_LISTEN = 10
_CONNECTED_STATES = 0xFFF & ~(1 << _TCP_LISTEN)
_OWNER = struct.Struct("=64xII")
"""The user and the inode at the end of `inet_diag_msg`."""
_HEADER = struct.Struct("=IHHII")
_LINK_BYTES = 16
_ADDRESS_BYTES = 8
_ROUTE_BYTES = 12
"""The sizes of `ifinfomsg`, `ifaddrmsg` and `rtmsg`, which precede the attributes."""
_INDEX = slice(4, 8)
"""Where `ifinfomsg` and `ifaddrmsg` have the index of the interface."""


def listening_ports(hosts: Collection[str]) -> set[int]:
    """Returns the TCP ports with a listener at one of these IP addresses, or at all addresses.

    Unlike /proc/net/tcp, this visits no connections.
    """
    wanted = {*hosts, "0.0.0.0", "::"}
    return {
        int.from_bytes(message[4:6])
        for family, size in ((socket.AF_INET, 4), (socket.AF_INET6, 16))
        for message in _dump(
            _SOCK_DIAG,
            _DIAG_BY_FAMILY,
            struct.pack("=BB2xI48x", family, socket.IPPROTO_TCP, 1 << _TCP_LISTEN),
        )
        if socket.inet_ntop(family, message[8 : 8 + size]).removeprefix("::ffff:") in wanted
    }


def connecting_users(source: tuple[str, int], port: int) -> set[int]:
    """Returns the users of the TCP sockets that connect from `source` to a port, and that are still open.

    The kernel reports the user 0 for a socket that has lost its file, so those are left out.
    """
    ports = struct.pack("!HH44x", source[1], port)
    users = set()
    for family, size in ((socket.AF_INET, 4), (socket.AF_INET6, 16)):
        request = struct.pack("=BB2xI", family, socket.IPPROTO_TCP, _CONNECTED_STATES) + ports
        for message in _dump(_SOCK_DIAG, _DIAG_BY_FAMILY, request):
            host = socket.inet_ntop(family, message[8 : 8 + size]).removeprefix("::ffff:")
            user, inode = _OWNER.unpack_from(message)
            if inode and host == source[0] and message[4:8] == ports[:4]:
                users.add(user)
    return users


def container_networks() -> frozenset[str]:
    """Returns the private networks of the bridges that lead only to containers, as CIDR blocks.

    Such a bridge has no other ports than veth devices, and no route has a next hop behind it.
    """
    bridges = set[bytes]()
    uplinks = set[bytes | None]()
    for message in _dump(_ROUTE, _GET_LINK, bytes(_LINK_BYTES)):
        link = _attributes(message[_LINK_BYTES:])
        kind = _attributes(link.get(_IFLA_LINKINFO, b"")).get(_IFLA_INFO_KIND)
        if kind == b"bridge\0":
            bridges.add(message[_INDEX])
        elif kind != b"veth\0":
            uplinks.add(link.get(_IFLA_MASTER))
    for message in _dump(_ROUTE, _GET_ROUTE, bytes(_ROUTE_BYTES)) if bridges else ():
        if _RTA_GATEWAY in (route := _attributes(message[_ROUTE_BYTES:])):
            uplinks.add(route.get(_RTA_OIF))
    networks = set[str]()
    for message in _dump(_ROUTE, _GET_ADDRESS, bytes(_ADDRESS_BYTES)):
        if message[_INDEX] in bridges and message[_INDEX] not in uplinks:
            address = ip_address(_attributes(message[_ADDRESS_BYTES:])[_IFA_ADDRESS])
            network = ip_network((address, message[1]), strict=False)
            if network.is_private and not network.is_link_local:
                networks.add(str(network))
    return frozenset(networks)


def _dump(protocol: int, request_type: int, request: bytes) -> Iterator[bytes]:
    """Yields the body of each message in the kernel's response."""
    with portable.open_netlink(protocol) as kernel:
        kernel.settimeout(1)
        header = _HEADER.pack(_HEADER.size + len(request), request_type, _DUMP_REQUEST, 0, 0)
        kernel.send(header + request)
        data = b""
        while data := data or kernel.recv(1 << 16):
            length, message_type, *_ = _HEADER.unpack_from(data)
            body = data[_HEADER.size : length]
            if message_type in (_DONE, _ERROR):
                if code := -struct.unpack_from("=i", body)[0]:
                    raise OSError(code, os.strerror(code))
                return
            yield body
            data = data[_aligned(length) :]


def _attributes(data: bytes) -> dict[int, bytes]:
    found = {}
    while data:
        length, attribute_type = struct.unpack_from("=HH", data)
        found[attribute_type & _TYPE_MASK] = data[4:length]
        data = data[_aligned(length) :]
    return found


def _aligned(length: int) -> int:
    return (length + 3) & ~3
