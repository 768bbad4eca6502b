"""Finds the sockets that listen on this machine, from /proc/net (proc_net(5))."""

import ipaddress
import pwd
import socket
import struct
from typing import NamedTuple

from proconsul.runtime import portable


class Listener(NamedTuple):
    address: ipaddress.IPv4Address | ipaddress.IPv6Address
    uid: int


def listeners(port: int, *, is_udp: bool = False) -> list[Listener]:
    """Returns the sockets at a port. The list is empty without /proc."""
    found = []
    for fields in portable.listening_udp_rows() if is_udp else portable.listening_tcp_rows():
        host, _, hex_port = fields[1].partition(":")
        if int(hex_port, 16) == port:
            found.append(Listener(_address(host), int(fields[7])))
    return found


def users_at(address: tuple[str, int]) -> set[int]:
    """Returns the IDs of the users whose sockets overlap with one at this IP address and port."""
    host = ipaddress.ip_address(address[0])
    return {
        row.uid
        for row in listeners(address[1])
        if row.address == host or row.address.is_unspecified or host.is_unspecified
    }


def is_port_of(user: str, port: int) -> bool:
    """Returns True if this user listens at a port, and no other one does."""
    try:
        return {row.uid for row in listeners(port)} == {pwd.getpwnam(user).pw_uid}
    except KeyError:
        return False


def is_socket_of(user: str, connected: socket.socket) -> bool:
    """Returns True if this user is known to listen at the other end of a Unix socket."""
    try:
        return portable.peer_uid(connected) == pwd.getpwnam(user).pw_uid
    except KeyError:
        return False


def _address(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    """The kernel prints each 32 bits as a number in the machine's byte order."""
    words = [int(text[at : at + 8], 16) for at in range(0, len(text), 8)]
    address = ipaddress.ip_address(struct.pack(f"={len(words)}I", *words))
    return getattr(address, "ipv4_mapped", None) or address
