"""Turns the options of `services add` into a definition that fits the machine. It changes nothing."""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from copy import replace
from dataclasses import dataclass, field
from typing import Any

from proconsul.agent.tokens import AgentTokenKind
from proconsul.client import ApiError, Client
from proconsul.domain.catalog.types import SIDECAR_SUFFIX
from proconsul.domain.enrolment.declarations import CHECK_INTERVAL
from proconsul.domain.enrolment.machines import EDGE, EDGE_SERVICE
from proconsul.domain.error_decoder import GroupNameError
from proconsul.domain.mesh.config_entries.datacenter_group import USE_FAILOVER
from proconsul.domain.mesh.device_ports import PortList
from proconsul.domain.mesh.service_options import NO_CHECK
from proconsul.host.installed import Installed
from proconsul.host.progress import Progress
from proconsul.host.services import (
    declared,
    definition,
    edits,
    external,
    name_ports,
    names,
    ports,
    sidecar,
)
from proconsul.host.services.definition import LOOPBACK, DeclaredUpstream, Definition
from proconsul.host.services.service_options import check_timeout
from proconsul.mesh.envoy.external_target import ExternalTarget
from proconsul.net.local_addresses import can_bind
from proconsul.util.command_errors import CommandError, UsageError
from proconsul.util.defaults import IS_A_GROUP
from proconsul.util.goduration import format_duration


@dataclass(frozen=True, slots=True, kw_only=True)
class InstanceRequest:
    """The instance that the operator asks for."""

    name: str
    id: str = ""
    """By default it equals `name`."""
    port: int | None = None
    """Without one, the program only calls. Only 0 takes the port of an existing instance away."""
    address: str = ""
    check_path: str = ""
    check_interval: str | None = None
    """A duration, "" for no check, or None for the default."""
    upstreams: tuple[DeclaredUpstream, ...] = ()
    upstream_bind: str = ""
    """A further IP address at which the upstreams listen."""
    tags: tuple[str, ...] = ()
    meta: Mapping[str, str] = field(default_factory=dict)
    external: ExternalTarget | None = None
    """A service on another host. It replaces `address` and `port`, and names the operator's files."""
    omitted_tls: frozenset[str] = frozenset()
    """The fields of `external` that keep their earlier values, so that no protection is lost."""
    timeout_ms: int | None = None
    """The time for a whole HTTP response. 0 and None are no limit."""
    is_repair: bool = False
    """True keeps the settings above for an instance that exists."""
    name_port: int = 0
    """Replaces the port of the service's host name, unless it is 0."""
    protocol: str = ""
    choice: str = ""
    """`SHARED`, `SEPARATE` or empty. Like the protocol, it holds for all instances of the service."""
    may_grant: bool = True
    """False forbids granting the name with the operator's token."""


def plan(machine: Installed, request: InstanceRequest, report: Progress) -> Definition:
    """Returns what the flags generate, with all ports and any earlier token. Raises `CommandError`."""
    if machine.lacks_sockets():
        raise CommandError(
            f"The agent has no Unix sockets for sidecars yet: first run {machine.command('setup')}"
        )
    service_id = request.id or request.name
    refuse_declared(machine, service_id)
    old = _earlier_definition(machine, request.name, service_id)
    if old and request.is_repair:
        return _with_name_port(machine, _repaired(machine, old, report), request, report)
    if not (old or request.id or request.port or request.external):
        refuse_name_of_instances(machine, request.name)
    wanted = _requested(request, old)
    if request.external:
        target = external.with_copies(machine.folder, service_id, request.external).target
        kept = _kept_tls(machine, request, old)
        target = replace(target, **kept)
        wanted = replace(wanted, external=target, address=target.host, port=target.port)
        if kept:
            report(
                f"==> {service_id} keeps the TLS options that you left out. -tls=false removes them"
            )
        external.check_tls(replace(request.external, **kept))
    if wanted.id == EDGE_SERVICE and machine.stamp and EDGE in machine.stamp.roles:
        raise CommandError(
            f"{EDGE_SERVICE} is reserved for this machine's edge: choose another name"
        )
    _check_port(machine, wanted)
    check_timeout(machine, wanted, request.protocol)
    client = machine.agent(AgentTokenKind.DNS)
    for upstream in wanted.upstreams:
        _warn_of_unknown_place(client, upstream, report)
    others = client.agent.services()
    own = [others.pop(service_id + suffix, None) for suffix in ("", SIDECAR_SUFFIX)]
    if any(own) and not (old or sidecar.token_path(machine, service_id).exists()):
        raise CommandError(
            f"This agent has a service {service_id} that was registered in another way: first deregister it"
        )
    first, last = machine.config.ports.sidecar_range
    service = ports.with_ports(wanted, old, ports.ports_of(others.values()), range(first, last + 1))
    service = _with_name_port(machine, service, request, report)
    without_port = {row.label for row in request.upstreams if not row.port}
    service = names.with_names(machine, service, request.upstream_bind, report, without_port)
    if overridden := list(_overridden(request, service, effective(machine, service))):
        conflicts = [f"The file overrides {flag}" for flag in overridden]
        raise edits.conflict_error(definition.path_of(machine.folder, service_id), conflicts)
    if old and (dropped := " ".join(_dropped(request, old, effective(machine, service)))):
        report(f"==> Warning: {service_id} loses the options that you did not repeat: {dropped}")
    return service


def effective(machine: Installed, service: Definition) -> Definition:
    """Returns a planned instance with the operator's edits. Raises `CommandError` for a conflict."""
    return definition.parse(edits.with_edits(machine.folder, service)) or service


def _kept_tls(
    machine: Installed, request: InstanceRequest, old: Definition | None
) -> dict[str, Any]:
    """Returns what earlier flags have set, and the request leaves out. The merge keeps edits of the file."""
    base = old and definition.parse(edits.base_of(machine.folder, old))
    if not (base and base.external):
        return {}
    return {name: value for name in request.omitted_tls if (value := getattr(base.external, name))}


def _with_name_port(
    machine: Installed, service: Definition, request: InstanceRequest, report: Progress
) -> Definition:
    if request.name_port and not service.port:
        raise UsageError("-name-port needs -port, because a program that only calls has no name")
    port = name_ports.of_instance(machine, service, request.choice, request.name_port, report)
    service = replace(service, name_port=port)
    if request.name_port and effective(machine, service).name_port != port:
        path = definition.path_of(machine.folder, service.id)
        raise edits.conflict_error(path, [f"The file overrides -name-port {port}"])
    if request.name_port and (problem := names.reservation(machine, port)):
        report(
            f"==> Warning: callers with this machine's settings get no name with the port {port},"
            f" because {problem}. Choose another -name-port"
        )
    return service


def _requested(request: InstanceRequest, old: Definition | None) -> Definition:
    if old and old.external and not request.external:
        raise UsageError(
            f"To change {old.id}, give all its options, including -external {old.external.flag_value}."
            " To replace it by an application of this machine, give that another -id"
        )
    if old and old.port and request.port is None and not request.external:
        raise UsageError(
            f"To change {old.id}, give all its options, including -port {old.port}."
            " With -port 0, it no longer accepts calls"
        )
    return Definition(
        name=request.name,
        id=request.id or request.name,
        port=request.port or 0,
        check_path=request.check_path,
        check_interval=CHECK_INTERVAL if request.check_interval is None else request.check_interval,
        upstreams=request.upstreams,
        token=old.token if old else "",
        address=request.address or LOOPBACK,
        tags=request.tags,
        meta=request.meta,
        timeout_ms=request.timeout_ms or 0,
        sidecar_address=old.sidecar_address if old else "",
    )


def _repaired(machine: Installed, old: Definition, report: Progress) -> Definition:
    """Returns what the last flags generate. Upstreams get the names that they lack."""
    base = definition.parse(edits.base_of(machine.folder, old)) or old
    present = {upstream.label: upstream for upstream in old.upstreams}
    service = replace(
        base,
        upstreams=tuple(present[row.label] for row in base.upstreams if row.label in present),
        token=old.token,
        sidecar_port=old.sidecar_port,
        sidecar_address=old.sidecar_address,
    )
    return names.with_names(machine, service, names.bind_of(base.upstreams), report)


def _overridden(request: InstanceRequest, wanted: Definition, merged: Definition) -> Iterator[str]:
    """Yields the given flags that would have no effect, because the operator has edited their result."""
    if request.port not in (None, merged.port):
        yield f"-port {request.port}"
    if request.address not in ("", merged.address):
        yield f"-address {request.address}"
    if request.external and merged.external != wanted.external:
        yield "-external, or its options for TLS"
    if request.check_path not in ("", merged.check_path):
        yield f"-check {request.check_path}"
    if request.check_interval not in (None, merged.check_interval):
        yield _interval_flag(request.check_interval or "")
    if request.timeout_ms not in (None, merged.timeout_ms):
        yield "-timeout"
    yield from (f"-tag {tag}" for tag in request.tags if tag not in merged.tags)
    yield from (f"-meta {key}" for key in request.meta if merged.meta.get(key) != request.meta[key])
    present = {row.label: {row.port, *row.aliases} for row in merged.upstreams}
    for row in wanted.upstreams:
        if not {row.port, *row.aliases} <= present.get(row.label, set()):
            yield f"-upstream {row.label}"


def _dropped(request: InstanceRequest, old: Definition, new: Definition) -> Iterator[str]:
    """Yields the earlier flags that no longer hold."""
    labels = {row.label for row in new.upstreams}
    yield from (f"-upstream {row.label}" for row in old.upstreams if row.label not in labels)
    if (bind := names.bind_of(old.upstreams)) and not names.bind_of(new.upstreams):
        yield f"-upstream-bind {bind}"
    if old.address != new.address == LOOPBACK and not old.external:
        yield f"-address {old.address}"
    if old.external and new.external:
        further = PortList(old.external.further_ports, old.external.udp_ports)
        if removed := str(further.without(new.external.ports)):
            yield f"the ports {removed} of -external"
    if old.check_path and new.check_interval and not new.check_path:
        yield f"-check {old.check_path}"
    has_tcp = not (old.is_udp_only or new.is_udp_only)
    if has_tcp and request.check_interval is None and old.check_interval != new.check_interval:
        yield _interval_flag(old.check_interval)
    if (
        old.external
        and old.external.proxy_headers
        and not (new.external or old.external).proxy_headers
    ):
        yield "-proxy-headers"
    if old.timeout_ms and not new.timeout_ms and request.timeout_ms is None:
        yield f"-timeout {format_duration(old.timeout_ms / 1000)}"
    yield from (f"-tag {tag}" for tag in old.tags if tag not in new.tags)
    yield from (f"-meta {key}={value}" for key, value in old.meta.items() if key not in new.meta)


def _interval_flag(interval: str) -> str:
    return f"-check-interval {interval}" if interval else f"-check {NO_CHECK}"


def _earlier_definition(machine: Installed, name: str, service_id: str) -> Definition | None:
    """Returns the definition with this ID. Raises `CommandError` if its file must not be replaced."""
    path = definition.path_of(machine.folder, service_id)
    old = definition.read(path)
    if old and old.name != name:
        raise CommandError(
            f"The ID {service_id} belongs to an instance of {old.name}: choose another with -id,"
            f" or run {machine.command(f'services add {old.arguments}')}"
        )
    if path.exists() and not old:
        raise CommandError(f"{path} was written by hand, and would be replaced: first move it away")
    return old


def _check_port(machine: Installed, wanted: Definition) -> None:
    if not wanted.port:
        has_check = wanted.check_path or wanted.check_interval != CHECK_INTERVAL
        if has_check or wanted.address != LOOPBACK or not wanted.upstreams:
            raise UsageError(
                "Give the application's port with -port. A program that only calls needs"
                " -upstream, and has neither -check nor -address"
            )
        return
    if wanted.port >= 1 << 16:
        raise UsageError("Give the application's port with -port, from 1 to 65535")
    for other in instances_of(machine, wanted.name):
        if other.endpoint == wanted.endpoint and other.id != wanted.id and not wanted.external:
            raise CommandError(
                f"The instance {other.id} has the port {other.port}: give {wanted.id} its own -port"
            )
    agent = machine.config.ports
    address = LOOPBACK if wanted.address == "localhost" else wanted.address
    own = {agent.http, agent.grpc, agent.server}.intersection(wanted.ports)
    if own and can_bind(address):
        raise CommandError(f"The port {min(own)} is the agent's own: give that of the application")


def instances_of(machine: Installed, name: str) -> list[Definition]:
    """Returns the added instances of a service on this machine."""
    return [row for row in definition.read_all(machine.folder) if row.name == name]


def refuse_declared(machine: Installed, service_id: str) -> None:
    """Raises `CommandError` if the site's entry decides about an ID, so that a file would have no effect."""
    state = declared.read_state(machine)
    if service_id in state.served:
        raise CommandError(
            f"{service_id} is declared at the centre: change the devices entry of"
            f" {machine.config.datacenter}"
        )
    if service_id in state.adopted:
        raise CommandError(
            f"The site's entry has adopted {service_id}, and no longer serves it here. To add it again,"
            f" first run {machine.command(f'services remove {service_id}')}"
        )


def refuse_name_of_instances(machine: Installed, name: str) -> None:
    """Raises `CommandError`, listing the IDs, if the machine has instances of this service.

    If a name selected an instance with another ID, a repeated removal would remove the new version.
    """
    if ids := ", ".join(row.id for row in instances_of(machine, name)):
        raise CommandError(f"No instance has the ID {name}. Give the ID of one of these: {ids}")


def _refuse_group(client: Client, row: DeclaredUpstream) -> None:
    """Raises `CommandError` if the upstream names a group, because the catalog would refuse the sidecar."""
    try:
        client.status.leader(dc=row.datacenter)
    except ApiError as error:
        if isinstance(error, GroupNameError):
            raise CommandError(
                f"The upstream {row.label} cannot work, because {row.datacenter} {IS_A_GROUP},"
                f" which routes no calls: {USE_FAILOVER}"
            ) from None


def _warn_of_unknown_place(client: Client, row: DeclaredUpstream, report: Progress) -> None:
    """A machine's tokens may read the imported services, but not the peerings."""
    if row.datacenter and row.datacenter not in client.catalog.datacenters():
        _refuse_group(client, row)
        report(
            f"==> Warning: the datacenter {row.datacenter} is not known here yet."
            f" For a peer, write {row.label}.peer"
        )
    with suppress(ApiError):  # Consul 1.8 lacks peering
        if row.peer and not client.catalog.services(peer=row.peer):
            report(
                f"==> Warning: there is no peering {row.peer} yet, or nothing is imported from it."
                " Check the name with `proconsul peering list`"
            )
