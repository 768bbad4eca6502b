"""What a table of the firewall protects.

These values hold only addresses, ports and user IDs. No text of a file or a request can become a rule.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Literal

from proconsul.host.firewall.users import UserIds
from proconsul.util.address import Address
from proconsul.util.command_errors import CommandError

type IpAddress = IPv4Address | IPv6Address
type Transport = Literal["tcp", "udp"]


def parse_ip(text: str) -> IpAddress | None:
    """Returns the address as packets carry it, without a zone and not mapped to IPv6. None for a name."""
    try:
        address = ip_address(ip_address(text).packed)
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address


@dataclass(frozen=True, slots=True)
class GuardedPort:
    ip: IpAddress | None
    """None stands for all addresses of this machine, of both versions of IP."""
    number: int
    transport: Transport = "tcp"

    def __post_init__(self) -> None:
        if not 0 <= self.number < 1 << 16:
            raise CommandError(f"{self.number} is no port")

    @classmethod
    def at(cls, address: Address, transport: Transport = "tcp") -> GuardedPort:
        """Returns the port of a listener. A name in an edited file could be any local address."""
        ip = parse_ip(address[0])
        return cls(None if ip is None or ip.is_unspecified else ip, address[1], transport)


@dataclass(frozen=True, slots=True)
class CallerGuard:
    """Of this machine's users, only these may send to the port. The others also lose open connections.

    The packets of other machines, and of containers with their own network, have no local user, and pass.
    """

    port: GuardedPort
    users: UserIds
    spares_wildcard: bool = False
    """If True, every user may connect while the TCP listener is bound to all addresses, as `sshd` is."""


@dataclass(frozen=True, slots=True)
class ListenerGuard:
    """Only the sockets of these users may respond from the port.

    The firewall cannot prevent that another user binds it, but no client gets to send anything to that user.
    """

    port: GuardedPort
    users: UserIds


@dataclass(frozen=True, slots=True)
class Guards:
    """The content of one table. If several guards concern one port, the users of each are admitted."""

    callers: Sequence[CallerGuard] = ()
    listeners: Sequence[ListenerGuard] = ()
    only_ports: Sequence[GuardedPort] = ()
    """At the IPv4 addresses of these, all other TCP ports are refused, also for root.
    So are the other UDP ports at an address that has one."""
    never_local: Sequence[GuardedPort] = ()
    confined_users: UserIds = field(default_factory=UserIds)
    """These cannot send to a port of `never_local` while this machine has its address."""
