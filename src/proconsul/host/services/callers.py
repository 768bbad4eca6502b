"""Decides which local users may call an added service: its upstreams, and the application's own port.

The first would use the service's identity, and the second would bypass its intentions. The firewall refuses
the login users and `nobody`, except for those in the instance's file of callers. Without that file, every
user may call. System users, units with `DynamicUser` and containers are never refused: only root can start
them, and a container's packets have no local user.
"""

import os
from collections.abc import Iterable, Sequence
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path

import msgspec

from proconsul.domain.mesh.local_listeners import NAMES_NETWORK
from proconsul.host import system as host
from proconsul.host.firewall import chains, users
from proconsul.host.firewall.chains import FilterChain, FilterRule
from proconsul.host.services import definition
from proconsul.host.services.definition import LOOPBACK, Definition
from proconsul.host.services.hosts_file import locked
from proconsul.net.local_addresses import can_bind
from proconsul.runtime import atomic_file
from proconsul.runtime.listeners import listeners, users_at
from proconsul.util.address import Address
from proconsul.util.command_errors import UsageError, error_prefix

CHAIN = FilterChain("PROCONSUL_UPSTREAMS", ("-p tcp -m tcp --tcp-flags SYN SYN",))
EVERYBODY = "*"


class AllowedUsers(msgspec.Struct, frozen=True, omit_defaults=True):
    """The users who may call besides the system's own."""

    names: tuple[str, ...] = ()
    is_everybody: bool = False
    is_port_public: bool = False
    """True if the application listened on all addresses, as `sshd` does. No rule protects it then."""

    @property
    def text(self) -> str:
        """The content of the file."""
        return msgspec.json.encode(self).decode() + "\n"

    def describe(self) -> str:
        """Returns the subject of "may call"."""
        if self.is_everybody:
            return "every local user"
        return "only " + ", ".join(["root", *self.names]) + " and system services"

    def targets(self, service: Definition) -> str:
        """Returns the object of "may call", or "" if an instance has nothing to guard."""
        port = [f"its port {service.port}"] if self.application_addresses(service) else []
        return " and ".join([*port, *(["its upstreams"] if service.upstream_addresses else [])])

    def application_addresses(self, service: Definition) -> list[Address]:
        """Returns the addresses at which only this machine reaches the application."""
        if self.is_port_public or not (address := _local_address(service)):
            return []
        if address == LOOPBACK and can_bind("::1"):  # "localhost" means both.
            return [(LOOPBACK, service.port), ("::1", service.port)]
        return [(address, service.port)] if ip_address(address).is_loopback else []

    def refuses(self, user: int) -> bool:
        is_login = user in users.login_users() and user not in users.DYNAMIC_USERS
        is_named = self.is_everybody or user in map(users.id_of, self.names)
        return (is_login or user == users.NOBODY) and not is_named


def path_of(folder: Path, service_id: str) -> Path:
    """Returns an instance's file of callers, in a folder that the agent ignores."""
    return folder / "callers" / service_id


def read(folder: Path, service_id: str) -> AllowedUsers:
    """Returns who may call an instance. Raises `CommandError` if its file is damaged."""
    path = path_of(folder, service_id)
    if not path.exists():
        return AllowedUsers(is_everybody=True)
    with error_prefix(
        f"{path} is damaged. Repeat services add with -allow-user", msgspec.DecodeError
    ):
        return msgspec.json.decode(host.read(path), type=AllowedUsers)


def store(folder: Path, service_id: str, allowed: AllowedUsers) -> None:
    """Writes or deletes the file of an instance."""
    path = path_of(folder, service_id)
    if allowed.is_everybody:
        path.unlink(missing_ok=True)
        with suppress(OSError):
            path.parent.rmdir()
    else:
        path.parent.mkdir(mode=0o700, exist_ok=True)
        atomic_file.write(path, allowed.text)


def choose(folder: Path, service: Definition, named: Sequence[str]) -> AllowedUsers:
    """Returns who may call after `services add`. Raises `UsageError` for a user who does not exist.

    The `named` users replace the present ones. Without any, an instance keeps its own, and a new one gets
    those of the service's other instances. The user of `sudo` and the application's user are added.
    """
    for name in named:
        if name != EVERYBODY and users.id_of(name) is None:
            raise UsageError(f'-allow-user "{name}" is no user of this machine')
    instances = [row.id for row in definition.read_all(folder) if row.name == service.name]
    sources = [service.id] if service.id in instances else instances
    present = [] if named else [read(folder, instance) for instance in sources]
    if EVERYBODY in named or any(row.is_everybody for row in present):
        return AllowedUsers(is_everybody=True)
    sockets = [row.address.is_unspecified for row in listeners(service.port)]
    names = {*named, *(name for row in present for name in row.names)}
    found = {users.id_of(name) for name in (*names, os.environ.get("SUDO_UID", ""))}
    ids = {user for user in found if user is not None} | application_users(service)
    return AllowedUsers(
        tuple(sorted(map(users.name_of, filter(AllowedUsers().refuses, ids)))),
        is_port_public=any(sockets or (row.is_port_public for row in present)),
    )


def application_users(service: Definition) -> set[int]:
    """Returns the users who listen at the application's port on this machine."""
    address = _local_address(service)
    return users_at((address, service.port)) if address else set()


def _local_address(service: Definition) -> str:
    """Returns the application's IP address, or "" unless it listens on this machine."""
    address = LOOPBACK if service.address == "localhost" else service.address
    return address if service.port and not service.external and can_bind(address) else ""


def rules_for(service: Definition, allowed: AllowedUsers) -> list[FilterRule]:
    """Returns the rules for an instance's application, and for all addresses of its upstreams.

    Under systemd, no login user can take the place of its stopped sidecar either.
    """
    if allowed.is_everybody:
        return []
    ids = sorted(user for name in allowed.names if (user := users.id_of(name)) is not None)
    call = f"-p tcp -m tcp {{port}} {chains.SYN}"
    matches = [
        f"{call} {chains.owner(row)} -j RETURN"
        for row in (users.DYNAMIC_USERS, *map(users.only, ids))
    ]
    matches += [
        f"{call} {chains.owner(row)} -j REJECT --reject-with tcp-reset"
        for row in (users.login_users(), users.only(users.NOBODY))
    ]
    rules: list[FilterRule] = []
    for address in allowed.application_addresses(service):
        rules += chains.rules_at(address, "d", matches)
    for address in service.upstream_addresses:
        rules += chains.rules_at(address, "d", matches)
        if host.runs_systemd():
            rules += chains.listener_rules(address, (users.system_users(), users.DYNAMIC_USERS))
    return rules


def name_rules(services: Iterable[Definition]) -> list[FilterRule]:
    """Returns the rules that refuse all ports of the upstreams' host names at which no sidecar listens.

    A name has a loopback address, so another port would lead to a program of this machine. For example,
    `psql -h db.mesh.consul` would write to the local database if the name's port were 5433.
    """
    aliases = {alias for service in services for row in service.upstreams for alias in row.aliases}
    named = sorted(alias for alias in aliases if ip_address(alias[0]) in NAMES_NETWORK)
    served = [f"-d {ip}/32 -p tcp -m tcp --dport {port} -j RETURN" for ip, port in named]
    refusal = f"-p tcp -m tcp {chains.SYN} -j REJECT --reject-with tcp-reset"
    others = [f"-d {ip}/32 {refusal}" for ip, _ in named]
    return [FilterRule(4, text) for text in (*served, *others)]


def enforce(folder: Path, planned: Iterable[Definition] = ()) -> None:
    """Installs the rules of all added instances, and of those that are about to listen.

    Raises `CommandError` or `OSError` without a firewall.
    """
    with locked(folder / "tokens"):
        services = [*definition.read_all(folder), *planned]
        rules = (rule for row in services for rule in rules_for(row, read(folder, row.id)))
        # Several services may share an application, and the users of each may call it.
        ordered = sorted(rules, key=lambda rule: not rule.text.endswith("RETURN"))
        chains.install(CHAIN, list(dict.fromkeys([*ordered, *name_rules(services)])))
