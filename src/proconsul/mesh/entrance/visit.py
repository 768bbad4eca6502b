"""Who has entered, what she asks for, and why she may not get it. There is no I/O here."""

import ipaddress
import re
from enum import Enum
from typing import NamedTuple, Protocol, Self

from proconsul.domain.acl.people import folded
from proconsul.domain.mesh.device_ports import UDP_SUFFIX
from proconsul.domain.mesh.upstream_names import split_host_name
from proconsul.mesh.builtin_proxy.routes import CalledService
from proconsul.util.address import HOST_CHARS_MAX, Address

_NAME = re.compile(r"[\w-]+(\.[\w-]+)*", re.ASCII)


class Visitor(NamedTuple):
    """A person on one SSH connection, who has proved that she holds her key."""

    person: str
    identity: str
    """The name under which she calls, and which intentions allow."""
    key_fingerprint: str
    address: Address
    local_address: Address
    """The address and port at which she has reached the entrance."""
    user: str = ""
    """The SSH user name that she has typed."""


class SshTarget(NamedTuple):
    """The destination of a forwarded connection."""

    host: str
    """The client's own text, which may have any characters."""
    port: int
    callee: CalledService | None
    """None if `host` is not a name in the mesh."""

    @property
    def misnaming(self) -> Obstacle:
        """Why there is no `callee`."""
        return Obstacle.UDP if self.host.lower().endswith(UDP_SUFFIX) else Obstacle.NOT_A_NAME

    @classmethod
    def parse(cls, host: str, port: int) -> Self:
        """Understands SERVICE[.DATACENTER], and DNS names such as SERVICE.service[.DATACENTER].consul."""
        return cls(host[:HOST_CHARS_MAX], port, _callee(folded(host).removesuffix(".")))


class Obstacle(Enum):
    """Why a request is refused, or a session is ended. The values are for the record and the log."""

    NOT_A_NAME = "no name in the mesh"
    """The target is an IP address, `localhost`, or malformed."""
    UDP = "UDP"
    DENIED = "not allowed"
    DENIED_OR_MISSING = "not allowed, or no such service"
    """The dial has failed, and the target is not in the person's list."""
    WRONG_PORT = "port not allowed"
    DOWN = "down"
    SITE_SILENT = "site does not respond"
    UNREACHABLE = "unreachable"
    """The dial has failed for another or an unknown reason."""
    SIGN_IN_NEEDED = "not signed in"
    TOO_MANY = "too many"
    """She has too many sessions or connections, or the entrance is full."""
    NOT_RECORDED = "not recorded"
    ONLY_FORWARDING = "no forwarding"
    """She has asked for a command, SFTP, a Unix socket or a tunnel device."""
    ACCESS_ENDED = "access ended"
    """She was removed or has expired, or has another key or identity now."""
    SIGN_IN_ENDED = "sign-in ended"
    OUT_OF_TOUCH = "entrance out of touch"
    """The entrance does not know any more who may enter."""
    STOPPING = "entrance stopped"

    @property
    def is_outage(self) -> bool:
        """True if the target could not be reached, and False if the request itself is refused."""
        return self in (Obstacle.DOWN, Obstacle.SITE_SILENT, Obstacle.UNREACHABLE)


class DeclinedCall(NamedTuple):
    """Why a person gets no connection. The record and the person learn the same cause."""

    obstacle: Obstacle
    message: str
    """One line for the person."""


class Terminal(Protocol):
    """The session that a person gets instead of a shell."""

    async def write(self, text: str) -> None:
        """Shows lines that end with a line feed. It waits while her client does not read."""

    async def read_line(self) -> str | None:
        """Returns the next line that she types, or None at the end of her input."""


def _callee(host: str) -> CalledService | None:
    if len(host) > HOST_CHARS_MAX or not _NAME.fullmatch(host) or _is_address(host):
        return None
    if parts := split_host_name(host):
        service, datacenter = parts
        return CalledService(service, datacenter, is_pinned=bool(datacenter))
    return CalledService.parse(host)


def _is_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return host == "localhost"
    return True
