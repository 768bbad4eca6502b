"""Asks Linux about this network namespace, by rtnetlink(7) and sock_diag(7). It needs no privileges.

All functions raise `OSError` if the system does not offer this.
"""

import asyncio
import os
import socket
import struct
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from ipaddress import ip_address, ip_network

from proconsul.runtime import portable
from proconsul.util.address import is_ip

_ROUTE = 0
_SOCK_DIAG = 4
_ERROR = 2
_DONE = 3
_GET_LINK = 18
_DIAG_BY_FAMILY = 20
_GET_ADDRESS = 22
_GET_ROUTE = 26
_REQUEST = 0x1
_DUMP_REQUEST = 0x301
_CHANGE_GROUPS = 0x551
"""RTMGRP_LINK, and the groups for the addresses and the routes of IPv4 and IPv6."""
_LOOPBACK_INDEX = struct.pack("=I", 1)
_IFLA_MASTER = 10
_IFLA_LINKINFO = 18
_IFLA_INFO_KIND = 1
_IFA_ADDRESS = 1
_IFA_LOCAL = 2
_RTA_OIF = 4
_RTA_GATEWAY = 5
_TYPE_MASK = 0x3FFF
_TCP_LISTEN = 10
_CONNECTED_STATES = 0xFFF & ~(1 << _TCP_LISTEN)
_LISTENER_ID = struct.Struct("=2s2x16s16x4sii")
"""An `inet_diag_sockid` without a peer: the port, the address, the interface, and the cookie."""
_OWNER = struct.Struct("=64xII")
"""The user and the inode at the end of `inet_diag_msg`."""
_HEADER = struct.Struct("=IHHII")
_LINK_BYTES = 16
_ADDRESS_BYTES = 8
_ROUTE_BYTES = 12
"""The sizes of `ifinfomsg`, `ifaddrmsg` and `rtmsg`, which precede the attributes."""
_INDEX = slice(4, 8)
"""Where `ifinfomsg` and `ifaddrmsg` have the index of the interface."""


class ListenerLookup:
    """Finds TCP listeners as a connection would. Call `close` at the end.

    A list of all listeners costs four times as much as one lookup, even on an idle machine.
    """

    def __init__(self, hosts: Iterable[str]) -> None:
        """`hosts` are IP addresses of this machine. Anything else is ignored."""
        # Without the kernel's module, a lookup fails as if nothing listened. Only a dump reports that.
        _ = list(_dump(_SOCK_DIAG, _DIAG_BY_FAMILY, _diag_request(socket.AF_INET, 0, bytes(48))))
        # A listener may be bound to the interface of its address.
        interfaces = dict(_addresses_with_interfaces())
        addresses = (ip_address(host).packed for host in hosts if is_ip(host))
        self._addresses = {row: interfaces.get(row, _LOOPBACK_INDEX) for row in addresses}
        self._kernel = portable.open_netlink(_SOCK_DIAG)
        self._kernel.setblocking(False)  # The kernel responds during `send`.

    def listens(self, port: int) -> bool:
        """Returns True if the port has a listener at one of the hosts, or at all addresses."""
        if port >> 16:  # A registration may have any number.
            return False
        for address, interface in self._addresses.items():
            family = socket.AF_INET if len(address) == 4 else socket.AF_INET6
            socket_id = _LISTENER_ID.pack(port.to_bytes(2), address, interface, -1, -1)
            request = _diag_request(family, 1 << _TCP_LISTEN, socket_id)
            self._kernel.send(_message(_DIAG_BY_FAMILY, _REQUEST, request))
            if _HEADER.unpack(self._kernel.recv(_HEADER.size))[1] == _DIAG_BY_FAMILY:
                return True
        return False

    def close(self) -> None:
        """Closes the socket."""
        self._kernel.close()


@contextmanager
def next_network_change() -> Iterator[asyncio.Event]:
    """Yields an event that is set at the next change of an interface, an address or a route.

    Later ones need a new socket, because uvloop stops watching one whose buffer has overflowed.
    """
    loop = asyncio.get_running_loop()
    changed = asyncio.Event()

    def notice() -> None:
        changed.set()
        loop.remove_reader(kernel.fileno())

    with portable.open_netlink(_ROUTE) as kernel:
        kernel.setblocking(False)
        kernel.bind((0, _CHANGE_GROUPS))
        loop.add_reader(kernel.fileno(), notice)
        try:
            yield changed
        finally:
            loop.remove_reader(kernel.fileno())


def connecting_users(source: tuple[str, int], port: int) -> set[int]:
    """Returns the users of the TCP sockets that connect from `source` to a port, and that are still open.

    The kernel reports the user 0 for a socket that has lost its file, so those are left out.
    """
    ports = struct.pack("!HH44x", source[1], port)
    users = set()
    for family, size in ((socket.AF_INET, 4), (socket.AF_INET6, 16)):
        request = _diag_request(family, _CONNECTED_STATES, ports)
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


def _addresses_with_interfaces() -> Iterator[tuple[bytes, bytes]]:
    for message in _dump(_ROUTE, _GET_ADDRESS, bytes(_ADDRESS_BYTES)):
        row = _attributes(message[_ADDRESS_BYTES:])
        # On a point-to-point link, `_IFA_ADDRESS` is that of the other end.
        yield row.get(_IFA_LOCAL) or row.get(_IFA_ADDRESS, b""), message[_INDEX]


def _diag_request(family: int, states: int, socket_id: bytes) -> bytes:
    """Returns an `inet_diag_req_v2` for TCP."""
    return struct.pack("=BB2xI", family, socket.IPPROTO_TCP, states) + socket_id


def _message(message_type: int, flags: int, body: bytes) -> bytes:
    return _HEADER.pack(_HEADER.size + len(body), message_type, flags, 0, 0) + body


def _dump(protocol: int, request_type: int, request: bytes) -> Iterator[bytes]:
    """Yields the body of each message in the kernel's response."""
    with portable.open_netlink(protocol) as kernel:
        kernel.settimeout(1)
        kernel.send(_message(request_type, _DUMP_REQUEST, request))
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
