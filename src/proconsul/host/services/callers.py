"""Decides which local users may call an added service: its upstreams, and the application's own port.

The first would use the service's identity, and the second would bypass its intentions. The firewall admits
the system's users and those in the instance's file of callers, and refuses all others. Without that file,
every user may call. A container with its own network has no local user, and is never refused.
"""

import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from copy import replace
from pathlib import Path

import msgspec

from proconsul.host import system as host
from proconsul.host.firewall import users
from proconsul.host.firewall.guards import GuardedPort, parse_ip
from proconsul.host.progress import Progress
from proconsul.host.services import definition
from proconsul.host.services.definition import LOOPBACK, Definition
from proconsul.net.local_addresses import can_bind
from proconsul.runtime import atomic_file
from proconsul.runtime.listeners import listeners, users_at
from proconsul.util.command_errors import UsageError, error_prefix

EVERYBODY = "*"
_NOBODY = 65534


class AllowedUsers(msgspec.Struct, frozen=True, omit_defaults=True):
    """The users who may call besides the system's own."""

    names: tuple[str, ...] = ()
    """Names, or numbers for the users whom `useradd` has not created."""
    is_everybody: bool = False
    is_port_public: bool = False
    """True if the application listened on all addresses, as `sshd` does. All may call it while it does so."""
    has_all_users: bool = False
    """False in a file of release 0.5.0, which left out the users outside `UID_MIN` to `UID_MAX`."""

    @property
    def text(self) -> str:
        """The content of the file."""
        return msgspec.json.encode(self).decode() + "\n"

    def describe(self) -> str:
        """Returns the subject of "may call"."""
        if self.is_everybody:
            return "every local user"
        names = (users.name_of(int(name)) if name.isdecimal() else name for name in self.names)
        return "only " + ", ".join(["root", *names]) + " and system services"

    def refuses(self, user: int) -> bool:
        return not (self.is_everybody or user in users.system_users() | users.named(self.names))


def targets(service: Definition, *, with_port: bool = True, with_upstreams: bool = True) -> str:
    """Returns the object of "may call", or "" if an instance has nothing to guard."""
    is_local = service.address in (LOOPBACK, "localhost")
    port = f"its port {service.port}" if is_local else service.endpoint
    parts = [port] if with_port and application_addresses(service) else []
    if with_upstreams and service.upstream_addresses:
        parts.append("its upstreams")
    return " and ".join(parts)


def application_addresses(service: Definition) -> list[GuardedPort]:
    """Returns where the application or the device listens. For a host name, the list is empty."""
    if not (service.port and (address := _ip_address(service))):
        return []
    hosts = (LOOPBACK, "::1") if address == LOOPBACK else (address,)  # "localhost" means both.
    udp_ports = service.external.udp_ports if service.external else ()
    return [
        *(GuardedPort.at((name, port)) for name in hosts for port in service.ports),
        *(GuardedPort.at((name, port), "udp") for name in hosts for port in udp_ports),
    ]


def is_open_to_all(service: Definition, allowed: AllowedUsers) -> bool:
    """Returns True if a guarded application now listens on all addresses. The rules cover only its own."""
    if allowed.is_everybody or not local_address(service):
        return False
    return any(row.address.is_unspecified for port in service.ports for row in listeners(port))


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


@contextmanager
def kept_on_failure(folder: Path, service_id: str, report: Progress) -> Iterator[None]:
    """Restores the users of a guarded instance if the block fails and leaves its definition unchanged."""
    path = path_of(folder, service_id)
    definition_path = definition.path_of(folder, service_id)
    earlier = host.read(path)
    defined = host.read(definition_path)
    try:
        yield
    except BaseException:
        is_unchanged = defined and host.read(definition_path) == defined
        if is_unchanged and earlier and host.read(path) != earlier:
            path.parent.mkdir(mode=0o700, exist_ok=True)
            atomic_file.write(path, earlier)
            report(f"==> {service_id} keeps its earlier users")
        raise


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
        _stored_names(ids),
        is_port_public=any(sockets or (row.is_port_public for row in present)),
        has_all_users=True,
    )


def with_present_users(service: Definition, allowed: AllowedUsers) -> AllowedUsers:
    """Adds the application's present users to a file of release 0.5.0, unless that release refused them."""
    unrecorded = application_users(service) - {_NOBODY}
    added = _stored_names(user for user in unrecorded if user not in users.login_users())
    return replace(allowed, names=tuple(sorted({*allowed.names, *added})), has_all_users=True)


def _stored_names(ids: Iterable[int]) -> tuple[str, ...]:
    """`useradd` gives a deleted user's ID to the next one, so its users are stored by name.

    The others are stored by number, because a directory such as LDAP may not respond at a boot.
    """
    system = users.system_users()
    login = users.login_users()
    kept = (user for user in ids if user not in system)
    return tuple(sorted(users.name_of(user) if user in login else str(user) for user in kept))


def application_users(service: Definition) -> set[int]:
    """Returns the users who listen at the application's port on this machine."""
    address = local_address(service)
    return users_at((address, service.port)) if address else set()


def local_address(service: Definition) -> str:
    """Returns the application's IP address, or "" unless it listens on this machine."""
    address = _ip_address(service)
    return address if service.port and address and can_bind(address) else ""


def _ip_address(service: Definition) -> str:
    return LOOPBACK if service.address == "localhost" else str(parse_ip(service.address) or "")
