"""Formats what a person may reach, with the commands to copy. There is no I/O here.

Names come from registrations, also those of branches, and she pastes the commands into a shell. So a name is
shown only if `SshTarget` reads it as that service, which leaves letters, digits and `_ - .`.
"""

from collections.abc import Iterator
from ipaddress import ip_address
from itertools import chain, count

from proconsul.domain.acl.people import ssh_user_of
from proconsul.domain.acl.redirects import CALLBACK_PORT
from proconsul.domain.mesh.reach import Presence, ReachedService, ReachList
from proconsul.mesh.entrance.visit import SshTarget, Visitor
from proconsul.util.address import host_port
from proconsul.util.printable import plain_name
from proconsul.util.quoting import shell_word

PORTS_SHOWN = 4
"""Of a device's ports, so many get a command of their own."""
_SSH_PORT = 22
_PRIVILEGED_PORTS = range(1024)
_UNPRIVILEGED_OFFSET = 8000
_REMARKS = {
    Presence.UP: (),
    Presence.DOWN: ("down",),
    Presence.UNKNOWN: ("unknown, because its site does not respond",),
}


def format_list(visitor: Visitor, found: ReachList) -> str:
    """Returns the list, and what it lacks."""
    return "".join(f"{line}\n" for line in _lines(visitor, found))


def _lines(visitor: Visitor, found: ReachList) -> Iterator[str]:
    usable = list(filter(_can_be_named, found.services))
    silent = [plain_name(row.datacenter) for row in found.services if row.is_placeholder]
    yield ""
    if usable:
        yield "You may reach:"
        commands = _CommandLines(visitor)
        for row in usable:
            yield _heading(row)
            yield from (f"    {line}" for line in commands.to(row))
        yield ""
        yield "With -L, point your program at localhost and the first number. A command may have several -L."
        yield "If you know this entrance by another name or port, use those."
        yield "With PuTTY's plink, write -P for -p. In its window, enter each -L under SSH, Tunnels."
    elif not (found.services or found.is_cut):
        yield "There is nothing that you may reach at present. Ask an administrator."
    if silent:
        yield f"It is unknown what else you may reach in {', '.join(silent)}: no response came from there."
    if unusable := len(found.services) - len(usable) - len(silent):
        yield f"Left out, because ssh cannot pass their names on: {unusable}."
    if found.is_cut:
        yield "This list is cut short. The other names that you may reach work too."
    yield "Enter shows the list again. Ctrl-C ends this session."


def _can_be_named(row: ReachedService) -> bool:
    callee = SshTarget.parse(f"{row.service}.{row.datacenter}", 0).callee
    return callee is not None and (callee.name, callee.datacenter) == (row.service, row.datacenter)


def _heading(row: ReachedService) -> str:
    remarks = [*_REMARKS[row.presence]]
    if row.only_some_requests:
        remarks.append("only some HTTP requests")
    if row.is_udp_only:
        remarks.append("only UDP, which SSH does not forward")
    if further := row.ports[PORTS_SHOWN:]:
        remarks.append(f"also the ports {', '.join(map(str, further))}")
    name = f"  {row.service}.{row.datacenter}"
    return f"{name} ({'; '.join(remarks)})" if remarks else name


class _CommandLines:
    """The commands of one list. Each has its own local port, so that she can combine them."""

    def __init__(self, visitor: Visitor) -> None:
        host = _host_of(visitor)
        self._port = visitor.local_address[1]
        user = ssh_user_of(visitor.user)
        self._destination = shell_word(f"{user}@{host}")
        self._jump = shell_word(f"{user}@{host_port((host, self._port))}")
        self._taken = {CALLBACK_PORT}

    def to(self, row: ReachedService) -> Iterator[str]:
        """Yields a command for each port. If none is known, she has to fill it in."""
        name = f"{row.service}.{row.datacenter}"
        for port in row.ports[:PORTS_SHOWN] or (() if row.is_udp_only else (0,)):
            if port == _SSH_PORT:
                yield f"ssh -J {self._jump} USER@{name}"
            else:
                tunnel = f"{self._local_port(port)}:{name}:{port or 'PORT'}"
                yield f"ssh -N -p {self._port} -L {tunnel} {self._destination}"

    def _local_port(self, port: int) -> int:
        """Returns a port like the service's own, at which she can listen without being root."""
        wanted = port + _UNPRIVILEGED_OFFSET if port in _PRIVILEGED_PORTS else port
        candidates = chain([wanted], count(_UNPRIVILEGED_OFFSET))
        local = next(candidate for candidate in candidates if candidate not in self._taken)
        self._taken.add(local)
        return local


def _host_of(visitor: Visitor) -> str:
    """SSH does not tell which name she has used. Behind NAT, our own address is of no use to her."""
    ours = ip_address(visitor.local_address[0])
    if ip_address(visitor.address[0]).is_global and not ours.is_global:
        return "HOST"
    return str(getattr(ours, "ipv4_mapped", None) or ours)
