"""Installs the firewall's rules for the added services, and closes the upstreams that it cannot guard."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from copy import replace
from pathlib import Path
from typing import NamedTuple

from proconsul.domain.mesh.local_listeners import NAMES_NETWORK
from proconsul.host import system as host
from proconsul.host.firewall import old_chains, rules, tables, users
from proconsul.host.firewall.guards import CallerGuard, GuardedPort, Guards, ListenerGuard
from proconsul.host.firewall.rules import FirewallTable
from proconsul.host.services import callers, declared, definition, edits, ports
from proconsul.host.services.callers import AllowedUsers
from proconsul.host.services.definition import Definition
from proconsul.host.services.hosts_file import locked
from proconsul.runtime import atomic_file
from proconsul.util import closed_upstreams
from proconsul.util.command_errors import CommandError


class GuardedInstance(NamedTuple):
    service: Definition
    allowed: AllowedUsers


def read_all(folder: Path) -> list[GuardedInstance]:
    """Returns the added instances. One whose file of callers is damaged admits only the system's users."""
    instances = []
    for service in _definitions(folder):
        allowed = AllowedUsers(has_all_users=True)
        with suppress(CommandError):
            allowed = callers.read(folder, service.id)
        instances.append(GuardedInstance(service, allowed))
    return instances


def _definitions(folder: Path) -> Iterator[Definition]:
    """A sidecar keeps running after an edit has damaged its file. The unedited copy then gives its ports."""
    for path in sorted(folder.glob(definition.path_of(folder, "*").name)):
        copy = edits.base_path(folder, "*").with_name(path.name)
        if service := definition.read(path) or definition.read(copy):
            yield service


def guards_for(instances: Sequence[GuardedInstance]) -> Guards:
    """Returns what protects the applications, and all addresses of their upstreams.

    Under systemd, no login user can take the place of a stopped sidecar either.
    """
    calls: list[CallerGuard] = []
    listeners: list[ListenerGuard] = []
    system = users.system_users()
    for service, allowed in instances:
        if allowed.is_everybody:
            continue
        admitted = system | users.named(allowed.names)
        spares_wildcard = allowed.is_port_public and bool(callers.local_address(service))
        own_ports = callers.application_addresses(service)
        calls += (CallerGuard(port, admitted, spares_wildcard) for port in own_ports)
        for port in _upstream_ports(service):
            calls.append(CallerGuard(port, admitted))
            if host.runs_systemd():
                listeners.append(ListenerGuard(port, system))
    return Guards(calls, listeners, list(_named_ports(row.service for row in instances)))


def _upstream_ports(service: Definition) -> Iterator[GuardedPort]:
    """If the agent has an IPv6 address, an upstream without an address of its own also listens at ::1."""
    listening = [(address, False) for address in service.query_addresses]
    listening += ((address, row.is_udp) for row in service.upstreams for address in row.addresses)
    for (address, port), is_udp in listening:
        for each in (address, "::1") if address == definition.LOOPBACK else (address,):
            yield GuardedPort.at((each, port), "udp" if is_udp else "tcp")


def _named_ports(services: Iterable[Definition]) -> Iterator[GuardedPort]:
    """Yields the ports of the upstreams' host names.

    A name has a loopback address, so another port would lead to a program of this machine. For example,
    `psql -h db.mesh.consul` would write to the local database if the name's port were 5433.
    """
    upstreams = (row for service in services for row in service.upstreams)
    aliases = {(alias, row.is_udp) for row in upstreams for alias in row.aliases}
    for alias, is_udp in sorted(aliases):
        port = GuardedPort.at(alias, "udp" if is_udp else "tcp")
        if port.ip and port.ip in NAMES_NETWORK:
            yield port


def table_for(instances: Sequence[GuardedInstance]) -> FirewallTable:
    """Returns the rules for these instances, and for the declared devices."""
    added = guards_for(instances)
    devices = declared.guards_of(declared.read_addresses())
    guards = replace(
        added,
        callers=[*added.callers, *devices.callers],
        never_local=devices.never_local,
        confined_users=devices.confined_users,
    )
    return rules.guarding_table(tables.SERVICES, guards)


def enforce(folder: Path, planned: Sequence[GuardedInstance] = ()) -> None:
    """Installs the rules of all added instances, and of those that are about to listen.

    Raises `CommandError` or `OSError` without a firewall. Guarded upstreams then stay closed when their
    sidecars start, unless the old chains still protect them, or the machine has not booted since its upgrade.
    """
    with locked(folder / "tokens"):
        _upgrade_files(folder)
        instances = read_all(folder)
        # A planned instance is not added without its rules, so it leaves nothing unguarded.
        is_required = bool(guards_for(instances).callers or declared.read_addresses())
        try:
            tables.install(table_for([*instances, *planned]), is_required=is_required)
        except CommandError, OSError:
            is_spared = _upgrade_note().exists() or has_old_chains()
            _close_upstreams(() if is_spared else instances)
            raise
        _upgrade_note().unlink(missing_ok=True)
        _close_upstreams(())


def has_old_chains() -> bool:
    """Returns True if the rules from before the upgrade are in force."""
    return old_chains.is_in_force(tables.OLD_CHAINS[tables.SERVICES])


def _upgrade_files(folder: Path) -> None:
    """Completes the files of release 0.5.0. It happens once, or any user could bind a free port to get in."""
    for service, allowed in read_all(folder):
        if not (allowed.is_everybody or allowed.has_all_users):
            if any(map(ports.is_occupied, service.upstream_addresses)):
                atomic_file.write(_upgrade_note(), "")
            callers.store(folder, service.id, callers.with_present_users(service, allowed))


def _upgrade_note() -> Path:
    """It says that the upgrade has found running sidecars, and that the table has not been in force since."""
    return tables.state_directory() / "upgraded"


def _close_upstreams(instances: Iterable[GuardedInstance]) -> None:
    closed = (
        service.id
        for service, allowed in instances
        if service.upstream_addresses and not allowed.is_everybody
    )
    atomic_file.write(closed_upstreams.FILE, "".join(f"{name}\n" for name in closed), 0o644)
