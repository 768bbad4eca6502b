"""Checks the operator's options, and completes them to a `MachineSpec`. It changes nothing."""

import ipaddress
import json
import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from proconsul.config import sockaddr, sockaddr_functions
from proconsul.domain.enrolment.invitations import ID_CHARS, InvitationLine, hash_secret
from proconsul.domain.enrolment.machines import (
    CLIENT,
    EDGE,
    GATEWAY,
    NODE_NAME,
    ROLES,
    SERVER,
    SSH,
)
from proconsul.domain.mesh.device_networks import parse_networks
from proconsul.host import system as host
from proconsul.host import texts, units
from proconsul.host.services.shared_envoy import ALL_NETWORKS
from proconsul.host.setup.agent_file import AgentFile
from proconsul.host.setup.spec import (
    FIRST_SERVER,
    HOST_DNS,
    SNAPSHOTS,
    MachineSpec,
)
from proconsul.host.stamp import Stamp
from proconsul.mesh.envoy_process.gateway_addresses import parse_address
from proconsul.net.http_proxy import parse_proxy
from proconsul.net.local_addresses import can_bind
from proconsul.runtime.age import AgeIdentities
from proconsul.util.address import Address, host_port
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.defaults import DATACENTER, DOMAIN, GATEWAY_PORT, SSH_PORT

_ADDED_ROLES = frozenset({EDGE, SSH})
"""These listen at all addresses. Named without other roles, they are added to those of the machine."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SetupOptions:
    """The operator's choices. None and empty values stand for the earlier choice, or for the default."""

    directory: Path | None = None
    node: str = ""
    datacenter: str = ""
    roles: Sequence[str] = ()
    address: str = ""
    wan_address: str = ""
    ssh_port: int | None = None
    device_networks: str = ""
    proxy_url: str | None = field(default=None, repr=False)
    """The empty string removes the HTTP proxy."""
    read_invitation: Callable[[], InvitationLine] | None = None
    """It may prompt the operator, so it is called only after the first checks."""
    via: Sequence[str] = ()
    """Each is [DATACENTER=]HOST[:PORT]."""
    snapshot: str = ""
    snapshot_identities: AgeIdentities | None = None
    restores_access: bool = False
    host_dns: bool | None = None
    saves_snapshots: bool | None = None
    is_read_replica: bool | None = None
    starts_empty: bool = False
    is_forced: bool = False
    starts_units: bool = False
    wait_s: float = 0.0


def resolve_spec(options: SetupOptions, earlier: AgentFile | None) -> MachineSpec:
    """Reads the invitation and fills in the defaults. Raises `CommandError`, `ProconsulError`."""
    saved = earlier.stamp if earlier else None
    address = _own_address(options.address or (_present_address(earlier) if earlier else ""))
    invitation = options.read_invitation() if options.read_invitation else None
    name = _node_name(options.node or (invitation.node if invitation else ""), saved)
    datacenter = _datacenter(options.datacenter, invitation, saved)
    roles = _roles(options.roles, invitation, saved)
    _check_options_of_roles(options, roles)
    wan_address = _remote_address(
        "-wan-address", options.wan_address or _public_address(saved, options.directory) or address
    )
    return MachineSpec(
        machine=texts.AgentMachine(
            name, address, SERVER in roles, _is_read_replica(options, roles, earlier)
        ),
        datacenter=datacenter,
        roles=roles,
        address_template=host.following_template(address, sockaddr.interfaces()),
        origin=_origin(invitation, options.snapshot, saved),
        wan_address=wan_address if GATEWAY in roles else None,
        proxy_url=_proxy_url(options),
        wildcard_hosts=tuple(
            filter(can_bind, ("0.0.0.0", "::") if _ADDED_ROLES & {*roles} else ())
        ),
        ssh_port=_ssh_port(options.ssh_port, saved) if SSH in roles else 0,
        invitation=invitation,
        via=tuple(_remote_address("-via", text.rpartition("=")[2]) for text in options.via),
        via_datacenters=tuple(text.partition("=")[0] for text in options.via if "=" in text),
        directory=options.directory,
        snapshot=options.snapshot,
        snapshot_identities=options.snapshot_identities,
        restores_access=options.restores_access,
        declined=_declined(options, invitation, earlier),
        device_networks=_device_networks(options.device_networks),
        starts_empty=options.starts_empty,
        is_forced=options.is_forced,
        starts_units=options.starts_units,
        wait_s=options.wait_s,
    )


def _proxy_url(options: SetupOptions) -> str:
    url = options.proxy_url
    source = "-http-proxy"
    if url is None:
        if not (texts.config_directory(options.directory) / texts.HTTP_PROXY_SETTING_FILE).exists():
            return ""
        path = texts.http_proxy_file(options.directory)
        url = host.read(path)
        source = f"{path} is missing or damaged, so give -http-proxy again"
    elif not url:
        return ""
    with error_prefix(source, ValueError):
        parse_proxy(url)
    return url.strip()


def _device_networks(text: str) -> tuple[str, ...] | None:
    words = {"": None, "all": ALL_NETWORKS, "none": ()}
    if text in words:
        return words[text]
    with error_prefix("-device-networks", ValueError):
        return parse_networks(text.split(","))


def _ssh_port(given: int | None, saved: Stamp | None) -> int:
    if given is None:
        return (saved and saved.ssh_port) or SSH_PORT
    if not 0 < given < 1 << 16:
        raise CommandError(f"-ssh-port {given} is no port: give a number from 1 to 65535")
    return given


def _node_name(given: str, saved: Stamp | None) -> str:
    name = given or (saved.node if saved else host.default_name())
    if not NODE_NAME.fullmatch(name) or name == "localhost":
        raise CommandError(
            f'"{name}" cannot be the name of a node: give -node one with lower-case letters, digits and -'
        )
    return name


def _datacenter(given: str, invitation: InvitationLine | None, saved: Stamp | None) -> str:
    if invitation is None:
        return given or (saved.datacenter if saved else DATACENTER)
    if given not in ("", invitation.datacenter):
        raise CommandError(
            f"The invitation is for {invitation.datacenter}: leave -datacenter out, or use another one"
        )
    return invitation.datacenter


def _check_options_of_roles(options: SetupOptions, roles: Sequence[str]) -> None:
    if (options.snapshot or options.starts_empty) and SERVER not in roles:
        flag = "-from-snapshot" if options.snapshot else "-start-empty"
        raise CommandError(f"Only a server has state: add -role server, or leave {flag} out")
    if options.wan_address and GATEWAY not in roles:
        raise CommandError("Only a gateway has a -wan-address: add -role gateway, or leave it out")
    if options.ssh_port is not None and SSH not in roles:
        raise CommandError("Only an SSH entrance has an -ssh-port: add -role ssh, or leave it out")


def _is_read_replica(
    options: SetupOptions, roles: Sequence[str], earlier: AgentFile | None
) -> bool:
    is_first = options.snapshot or options.starts_empty or not (earlier or options.read_invitation)
    is_possible = SERVER in roles and not is_first
    if options.is_read_replica is None:
        return is_possible and earlier is not None and earlier.is_read_replica()
    if options.is_read_replica and not is_possible:
        raise CommandError(
            "A read replica is a further server of a working datacenter: give -role server and -join, or"
            " leave -read-replica out"
        )
    return options.is_read_replica


def _origin(line: InvitationLine | None, snapshot: str, saved: Stamp | None) -> str:
    origin = f"invitation {hash_secret(line.secret)[:ID_CHARS]}" if line else FIRST_SERVER
    if snapshot:
        return f"{origin} from the snapshot {json.dumps(snapshot)}"
    return saved.origin if saved and not line else origin


def _declined(
    options: SetupOptions, invitation: InvitationLine | None, earlier: AgentFile | None
) -> tuple[str, ...]:
    by_default = set(earlier.stamp.declined if earlier else ())
    if invitation and not options.directory:
        known = earlier.settings().get("domain") if earlier else DOMAIN
        if invitation.domain not in (DOMAIN, known):
            by_default.add(HOST_DNS)  # With "com", a server would receive the host's other lookups.
    choices = {HOST_DNS: options.host_dns, SNAPSHOTS: options.saves_snapshots}
    return tuple(
        name
        for name, choice in choices.items()
        if choice is False or (choice is None and name in by_default)
    )


def _present_address(earlier: AgentFile) -> str:
    """Returns the address with which the agent would start, or "" if the machine has lost it."""
    with suppress(ValueError):
        address = sockaddr_functions.expand(earlier.settings().get("bind_addr", ""))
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


def _roles(
    given: Sequence[str], invitation: InvitationLine | None, saved: Stamp | None
) -> tuple[str, ...]:
    offered = invitation.roles if invitation else (SERVER,)
    if invitation and invitation.node and not given:  # A successor takes all roles.
        given = [role for role in offered if role != CLIENT] or [CLIENT]
    elif saved and not given:  # An invitation for one role adds it. Only -role removes one.
        added = offered if invitation and len(offered) == 1 else ()
        given = [*{*saved.roles, *added} - {CLIENT}] or [CLIENT]
    elif saved and _ADDED_ROLES.issuperset(given):  # This must not cost a server its state.
        given = [*saved.roles, *given]
    if not given and len(offered) > 1:
        raise CommandError(f"Say what this machine is with -role: {' or '.join(offered)}")
    roles = set(given or offered)
    if unknown := roles.difference(ROLES):
        raise CommandError(f'-role "{min(unknown)}" must be one of {", ".join(ROLES)}')
    if roles & _ADDED_ROLES and roles - _ADDED_ROLES == {CLIENT}:
        roles.remove(CLIENT)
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
    if "://" in text:
        raise CommandError(f"{flag} takes no URL: give HOST or HOST:PORT, as in hq.example.com:443")
    has_port = text.count(":") == 1 or "]:" in text
    with error_prefix(flag, ValueError):
        parsed = parse_address(text if has_port else host_port((text.strip("[]"), GATEWAY_PORT)))
    # A host of only zeros is a wildcard address.
    if not re.fullmatch(r"[A-Za-z0-9.-]+|[0-9A-Fa-f:]+", parsed.host) or not parsed.host.strip(
        "0.:"
    ):
        raise CommandError(f'{flag} "{text}" must name a machine, as in 192.0.2.5:{GATEWAY_PORT}')
    return parsed.host, parsed.port
