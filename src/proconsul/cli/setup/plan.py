"""Turns the flags of `setup` into a checked description of this machine. It changes nothing."""

from __future__ import annotations

import getpass
import ipaddress
import re
import sys
from dataclasses import dataclass
from pathlib import Path

from proconsul.cli.errors import CommandError, error_prefix, file_errors
from proconsul.cli.mesh.envoy.gateway_addresses import can_bind, parse_address
from proconsul.cli.setup import host, texts
from proconsul.config import sockaddr, sockaddr_functions
from proconsul.config.goflags import Parsed
from proconsul.domain.enrolment.invitations import LINE_PREFIX, InvitationLine
from proconsul.domain.enrolment.machines import CLIENT, GATEWAY, NODE_NAME, ROLES, SERVER
from proconsul.util.address import Address, host_port

GATEWAY_PORT = 8443


@dataclass(frozen=True, slots=True)
class Plan:
    """What this machine is to become."""

    machine: texts.Machine
    datacenter: str
    roles: tuple[str, ...]
    wan_address: Address | None
    """None unless it is a gateway."""
    invitation: InvitationLine | None
    """None on the first server of a federation."""
    via: tuple[Address, ...]
    directory: Path | None
    """None for a service of the system."""
    snapshot: str = ""
    """The file or S3 URL with the state of a datacenter that has lost its own."""
    via_datacenters: tuple[str, ...] = ()
    """The datacenters that `-via` names, because the snapshot may not know them."""

    @property
    def config(self) -> Path:
        return self.directory / "config" if self.directory else texts.CONFIG_DIRECTORY

    @property
    def data(self) -> Path:
        return self.directory / "data" if self.directory else texts.DATA_DIRECTORY

    def identity_flags(self) -> str:
        """Returns the flags that must not change while the machine keeps its data."""
        roles = "".join(f" -role {role}" for role in self.roles)
        return f"-datacenter {self.datacenter} -node {self.machine.name}{roles}"

    def address_flags(self) -> str:
        wan = f" -wan-address {host_port(self.wan_address)}" if self.wan_address else ""
        return f"-address {self.machine.address}{wan}"


def make_plan(parsed: Parsed) -> Plan:
    """Reads the invitation and fills in the defaults. Raises `CommandError`, `ProconsulError`."""
    name = parsed["node"] or host.default_name()
    if not NODE_NAME.fullmatch(name) or name == "localhost":
        raise CommandError(
            f'"{name}" cannot be the name of a node: give -node one with lower-case letters, digits and -'
        )
    address = _own_address(parsed["address"])
    invitation = InvitationLine.parse(_read_line(parsed["join"])) if parsed["join"] else None
    datacenter = invitation.datacenter if invitation else parsed["datacenter"]
    if parsed.given.get("datacenter", datacenter) != datacenter:
        raise CommandError(
            f"The invitation is for {datacenter}: leave -datacenter out, or use another one"
        )
    roles = _roles(parsed["role"], invitation)
    if parsed["from-snapshot"] and SERVER not in roles:
        raise CommandError("Only a server has state: add -role server, or leave -from-snapshot out")
    if parsed["wan-address"] and GATEWAY not in roles:
        raise CommandError("Only a gateway has a -wan-address: add -role gateway, or leave it out")
    wan_address = _remote_address("-wan-address", parsed["wan-address"] or address)
    return Plan(
        texts.Machine(name, address, SERVER in roles),
        datacenter,
        roles,
        wan_address if GATEWAY in roles else None,
        invitation,
        tuple(_remote_address("-via", text.rpartition("=")[2]) for text in parsed["via"]),
        Path(parsed["dir"]).absolute() if parsed["dir"] else None,
        parsed["from-snapshot"],
        tuple(text.partition("=")[0] for text in parsed["via"] if "=" in text),
    )


def _read_line(source: str) -> str:
    if source == "-":
        if not sys.stdin.isatty():
            return sys.stdin.buffer.read().decode(errors="replace")
        try:
            return getpass.getpass("Paste the invitation (it is not shown): ")
        except EOFError:
            return ""
    if not source.startswith("@") or LINE_PREFIX in source:
        return source
    with file_errors("Cannot read the invitation", source[1:]):
        return Path(source[1:]).read_text(encoding="utf-8", errors="replace")


def _roles(given: list[str], invitation: InvitationLine | None) -> tuple[str, ...]:
    offered = invitation.roles if invitation else (SERVER,)
    if not given and len(offered) > 1:
        raise CommandError(f"Say what this machine is with -role: {' or '.join(offered)}")
    roles = {role for text in given or offered for role in text.split(",")}
    if unknown := roles.difference(ROLES):
        raise CommandError(f'-role "{min(unknown)}" must be one of {", ".join(ROLES)}')
    if CLIENT in roles and len(roles) > 1:
        raise CommandError("Leave -role client out: servers and gateways can run services, too")
    if invitation is None and SERVER not in roles:
        raise CommandError(
            "The first machine must have -role server. Every other one needs -join, with the line that"
            " `proconsul federation invite` prints"
        )
    return tuple(role for role in ROLES if role in roles)


def _own_address(text: str) -> str:
    if not text:
        return host.default_address(sockaddr.interfaces())
    with error_prefix("-address", ValueError):
        address = ipaddress.ip_address(sockaddr_functions.expand(text))
    if address.is_unspecified or address.is_multicast or not can_bind(str(address)):
        raise CommandError(
            f"-address {address} is not an address of this machine. The public address of a gateway"
            " belongs in -wan-address"
        )
    return str(address)


def _remote_address(flag: str, text: str) -> Address:
    """Parses a name or an IP address with an optional port."""
    has_port = text.count(":") == 1 or "]:" in text
    with error_prefix(flag, ValueError):
        parsed = parse_address(text if has_port else host_port((text.strip("[]"), GATEWAY_PORT)))
    # A host of only zeros is a wildcard address.
    if not re.fullmatch(r"[A-Za-z0-9.-]+|[0-9A-Fa-f:]+", parsed.host) or not parsed.host.strip(
        "0.:"
    ):
        raise CommandError(f'{flag} "{text}" must name a machine, as in 192.0.2.5:{GATEWAY_PORT}')
    return parsed.host, parsed.port
