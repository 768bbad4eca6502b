"""Observes this machine's files, ports and units. This works while the agent is down."""

import os
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from copy import replace
from pathlib import Path

from proconsul.client import ApiError
from proconsul.cluster.copies import files as copies
from proconsul.config.last_good import record
from proconsul.config.last_good.directory import ConfigDirectory
from proconsul.config.tls import tls_config
from proconsul.domain.enrolment.machines import (
    CLIENT,
    GATEWAY,
    SERVER,
)
from proconsul.domain.operator import incidents
from proconsul.host import sockets, texts, units
from proconsul.host import system as host
from proconsul.host.installed import Installed
from proconsul.host.own_files import data_dir_of_setup, is_generated
from proconsul.host.services import sidecar
from proconsul.host.services.definition import Definition
from proconsul.host.status.firewall import observe_firewall
from proconsul.host.status.observations import (
    LocalMachine,
    ObservedSystem,
    ObservedUnit,
    Unobserved,
)
from proconsul.host.unit_roles import proxies_of
from proconsul.net.local_addresses import can_bind
from proconsul.pki.certificates import facts_of, last_to_end
from proconsul.runtime import regular_file
from proconsul.runtime.listeners import users_at
from proconsul.util.defaults import MANAGEMENT_TOKEN_FILE
from proconsul.util.errors import ConfigError, ProconsulError
from proconsul.util.validity import Validity


def as_running(machine: Installed) -> Installed:
    """Returns the machine with the settings of the last working copy, if its agent has started with that.

    The present files may name a wrong data directory or address, and all observations there would mislead.
    The agent's user can write the copy, so it is loaded with that user's permissions.
    """
    last_good = _last_good(machine)
    if not (last_good and last_good.fault):
        return machine
    files = ConfigDirectory([f"-config-dir={machine.folder}"], machine.folder, is_generated)
    with suppress(OSError, ConfigError), host.as_owner(machine.directory):
        return replace(machine, config=files.load_copy(last_good).config)
    return machine


def describe_machine(machine: Installed) -> LocalMachine:
    """Returns the identity of the machine, and how commands reach its agent."""
    config = machine.config
    has_http = config.addresses.http or config.unix_sockets.directory
    return LocalMachine(
        datacenter=config.datacenter,
        node=config.node_name,
        address=config.addresses.advertise,
        roles=machine.stamp.roles if machine.stamp else (SERVER if config.server else CLIENT,),
        folder=machine.folder,
        directory=machine.directory,
        http_url=sockets.http_url(config) if has_http else "",
        has_units=machine.has_units,
        has_management_token=(machine.folder / MANAGEMENT_TOKEN_FILE).exists(),
    )


def observe_system(
    machine: Installed, roles: Sequence[str], services: Sequence[Definition]
) -> ObservedSystem:
    """Returns what is known without the agent. `services` are those that were added."""
    address = machine.config.addresses.bind
    last_good = _last_good(machine)
    return ObservedSystem(
        now_s=time.time(),
        data_dir=Path(machine.config.data_dir),
        certificate=_certificate(machine),
        last_root=_last_root(machine),
        lost_address="" if can_bind(address) else address,
        has_envoys_on_tcp=machine.lacks_sockets() and bool(services or GATEWAY in roles),
        foreign_listeners=dict(_foreign_listeners(machine)),
        incidents=dict(_incidents(machine)),
        fence=_fence(machine),
        config_fault=last_good.fault if last_good else "",
        agent_unit_state=units.state(texts.AGENT_UNIT) if machine.has_units else "",
        units=list(_units(roles, services)) if machine.has_units else (),
        firewall=observe_firewall(machine, services),
    )


def _certificate(machine: Installed) -> Validity | Unobserved:
    path = tls_config(machine.config).cert_file
    try:
        with host.as_owner(machine.directory):
            return facts_of(regular_file.read_text(Path(path))).validity
    except OSError, ValueError, ProconsulError:
        return Unobserved(f"{path} cannot be read")


def _last_root(machine: Installed) -> Validity | None:
    if not machine.config.agent_ca.enabled:
        return None
    with suppress(OSError, ValueError, ProconsulError), host.as_owner(machine.directory):
        return last_to_end(regular_file.read_text(Path(tls_config(machine.config).ca_file)))
    return None


def _foreign_listeners(machine: Installed) -> Iterator[tuple[int, int]]:
    addresses = machine.config.addresses
    trusted = {0, os.geteuid() if machine.directory else host.agent_user().pw_uid}
    for address in (*addresses.http, *addresses.grpc, *addresses.dns):
        if not isinstance(address, str) and (others := users_at(address) - trusted):
            yield address[1], min(others)


def _incidents(machine: Installed) -> Iterator[tuple[Path, str]]:
    """Reads the reports from disk, because the agent may have stopped on their account."""
    for incident in incidents.Incident:
        path = Path(machine.config.data_dir, incidents.DIRECTORY, incident)
        try:
            with host.as_owner(machine.directory):
                report = regular_file.read_text(path).strip()
        except FileNotFoundError:
            continue
        except OSError, ValueError, ProconsulError:
            report = f"{path} cannot be read"
        yield path, report


def _fence(machine: Installed) -> str | None:
    with suppress(OSError), host.as_owner(machine.directory):
        if fence := copies.read_fence(Path(machine.config.data_dir)):
            return fence.reason
    return None


def _last_good(machine: Installed) -> record.LastGood | None:
    with suppress(OSError, ConfigError):
        if data_dir := data_dir_of_setup(machine.folder):
            with host.as_owner(machine.directory):
                return record.read(data_dir)
    return None


def _units(roles: Sequence[str], services: Sequence[Definition]) -> Iterator[ObservedUnit]:
    if units.drop_in(texts.DNS_UNIT).exists():
        yield ObservedUnit("Host DNS", texts.DNS_UNIT, units.state(texts.DNS_UNIT))
    for proxy in proxies_of(roles):
        yield _envoy_unit(proxy.name.capitalize(), proxy.unit)
    for envoy_id in dict.fromkeys(service.envoy_id for service in services):
        yield _envoy_unit(f"Sidecar {envoy_id}", sidecar.unit_of(envoy_id))


def _envoy_unit(subject: str, unit: str) -> ObservedUnit:
    if (state := units.state(unit)) == "active":
        with suppress(ApiError):
            return ObservedUnit(subject, unit, state, sockets.is_protected(unit))
    return ObservedUnit(subject, unit, state, is_protected=None)
