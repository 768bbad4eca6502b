"""Turns the flags of `setup` into a checked description of this machine. It changes nothing."""

from __future__ import annotations

import getpass
import ipaddress
import json
import re
import sys
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from proconsul.config import sockaddr, sockaddr_functions
from proconsul.config.goflags import Parsed
from proconsul.config.merge import Merged, merge
from proconsul.config.sources import read_paths
from proconsul.domain.enrolment.invitations import (
    ID_CHARS,
    LINE_PREFIX,
    InvitationLine,
    hash_secret,
)
from proconsul.domain.enrolment.machines import CLIENT, GATEWAY, NODE_NAME, ROLES, SERVER
from proconsul.host import system as host
from proconsul.host import texts, units
from proconsul.host.stamp import Stamp
from proconsul.mesh.envoy_process.gateway_addresses import can_bind, parse_address
from proconsul.util.address import Address, host_port
from proconsul.util.command_errors import CommandError, error_prefix, file_errors
from proconsul.util.defaults import BACKUP_DIRECTORY, DOMAIN

GATEWAY_PORT = 8443
HOST_DNS = "host-dns"
SNAPSHOTS = "snapshots"


@dataclass(frozen=True, slots=True)
class MachineSpec:
    """What this machine is to become."""

    machine: texts.Machine
    datacenter: str
    roles: tuple[str, ...]
    wan_address: Address | None
    """None unless it is a gateway."""
    invitation: InvitationLine | None
    """None on the first server of a federation, and when a machine only changes."""
    via: tuple[Address, ...]
    directory: Path | None
    """None for a service of the system."""
    snapshot: str = ""
    """The file or S3 URL with the state of a datacenter that has lost its own."""
    via_datacenters: tuple[str, ...] = ()
    """The datacenters that `-via` names, because the snapshot may not know them."""
    declined: tuple[str, ...] = ()
    """`HOST_DNS` and `SNAPSHOTS`, if they are turned off."""
    starts_empty: bool = False
    saved: Stamp | None = None
    """The options of the last run."""

    @property
    def config(self) -> Path:
        return config_directory(self.directory)

    @property
    def data(self) -> Path:
        return self.directory / "data" if self.directory else texts.DATA_DIRECTORY

    @property
    def stamp(self) -> Stamp:
        line = self.invitation
        own = self.machine
        origin = f"invitation {hash_secret(line.secret)[:ID_CHARS]}" if line else "first server"
        if self.snapshot:
            origin += f" from the snapshot {json.dumps(self.snapshot)}"
        elif self.saved and not line:
            origin = self.saved.origin
        wan = host_port(self.wan_address) if self.wan_address else ""
        return Stamp(self.datacenter, own.name, self.roles, own.address, wan, self.declined, origin)

    def address_template(self) -> str:
        """Returns the address as the agent and the gateway get it, so that they follow a change."""
        return host.following_template(self.machine.address, sockaddr.interfaces())

    def agent_config(self, datacenter: texts.Datacenter) -> str:
        """Returns `agent.hcl` without its stamp."""
        text = texts.agent_config(
            replace(self.machine, address=self.address_template()), datacenter, self.data
        )
        if self.machine.is_server and SNAPSHOTS not in self.declined:
            text += texts.snapshots_config("" if self.directory else BACKUP_DIRECTORY)
        return text


def config_directory(directory: Path | None) -> Path:
    """Returns the directory of the configuration, for `-dir` or for the system."""
    return directory / "config" if directory else texts.CONFIG_DIRECTORY


def written_settings(config: Path) -> Merged:
    """Returns the settings in `agent.hcl` alone. Raises `ConfigError`."""
    return merge(read_paths([str(config / texts.AGENT_FILE)], "", []))


def make_plan(parsed: Parsed) -> MachineSpec:
    """Reads the invitation and fills in the defaults. Raises `CommandError`, `ProconsulError`."""
    directory = Path(parsed["dir"]).absolute() if parsed["dir"] else None
    host.check_directories(config_directory(directory), directory)
    saved = Stamp.read(config_directory(directory))
    name = parsed["node"] or (saved.node if saved else host.default_name())
    if not NODE_NAME.fullmatch(name) or name == "localhost":
        raise CommandError(
            f'"{name}" cannot be the name of a node: give -node one with lower-case letters, digits and -'
        )
    address = _own_address(parsed["address"] or (_present_address(directory) if saved else ""))
    invitation = InvitationLine.parse(_read_line(parsed["join"])) if parsed["join"] else None
    datacenter = parsed.given.get("datacenter", saved.datacenter if saved else parsed["datacenter"])
    datacenter = invitation.datacenter if invitation else datacenter
    if parsed.given.get("datacenter", datacenter) != datacenter:
        raise CommandError(
            f"The invitation is for {datacenter}: leave -datacenter out, or use another one"
        )
    roles = _roles(parsed["role"], invitation, saved)
    for flag in ("from-snapshot", "start-empty"):
        if parsed[flag] and SERVER not in roles:
            raise CommandError(f"Only a server has state: add -role server, or leave -{flag} out")
    if parsed["wan-address"] and GATEWAY not in roles:
        raise CommandError("Only a gateway has a -wan-address: add -role gateway, or leave it out")
    wan_address = _remote_address(
        "-wan-address", parsed["wan-address"] or _public_address(saved, directory) or address
    )
    declined = saved.declined if saved else ()
    if invitation and not directory:
        known = written_settings(texts.CONFIG_DIRECTORY).get("domain") if saved else DOMAIN
        if invitation.domain not in (DOMAIN, known):
            declined += (HOST_DNS,)  # With "com", a server would receive the host's other lookups.
    return MachineSpec(
        texts.Machine(name, address, SERVER in roles),
        datacenter,
        roles,
        wan_address if GATEWAY in roles else None,
        invitation,
        tuple(_remote_address("-via", text.rpartition("=")[2]) for text in parsed["via"]),
        directory,
        parsed["from-snapshot"],
        tuple(text.partition("=")[0] for text in parsed["via"] if "=" in text),
        tuple(
            flag
            for flag in (HOST_DNS, SNAPSHOTS)
            if not parsed.given.get(flag, flag not in declined)
        ),
        parsed["start-empty"],
        saved,
    )


def _present_address(directory: Path | None) -> str:
    """Returns the address with which the agent would start, or "" if the machine has lost it."""
    with suppress(ValueError):
        address = sockaddr_functions.expand(
            written_settings(config_directory(directory)).get("bind_addr", "")
        )
        if can_bind(address):
            return address
    return ""


def _public_address(saved: Stamp | None, directory: Path | None) -> str:
    """Returns the gateway's earlier WAN address, or "" if that was simply the machine's own."""
    if saved is None:
        return ""
    # Earlier versions told operators to edit the drop-in.
    command = "" if directory else host.read(units.drop_in(texts.GATEWAY_UNIT))
    edited = re.search(r"-wan-address[ =]'?([\w.:\[\]-]+)", command)
    address = edited[1] if edited else saved.wan_address
    return "" if address == host_port((saved.address, GATEWAY_PORT)) else address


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


def _roles(
    given: list[str], invitation: InvitationLine | None, saved: Stamp | None
) -> tuple[str, ...]:
    offered = invitation.roles if invitation else (SERVER,)
    if saved and not given:  # An invitation for one role adds it. Only -role removes one.
        added = offered if invitation and len(offered) == 1 else ()
        given = [*{*saved.roles, *added} - {CLIENT}] or [CLIENT]
    if not given and len(offered) > 1:
        raise CommandError(f"Say what this machine is with -role: {' or '.join(offered)}")
    roles = {role for text in given or offered for role in text.split(",")}
    if unknown := roles.difference(ROLES):
        raise CommandError(f'-role "{min(unknown)}" must be one of {", ".join(ROLES)}')
    if CLIENT in roles and len(roles) > 1:
        raise CommandError("Leave -role client out: servers and gateways can run services, too")
    if not (invitation or saved or SERVER in roles):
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
