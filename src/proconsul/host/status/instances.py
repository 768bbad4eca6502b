"""Diagnoses the instances that are registered with this machine's agent. There is no I/O here."""

from collections.abc import Iterator
from copy import replace

from proconsul.client.models import AgentCheck
from proconsul.domain.catalog.types import MESH_GATEWAY, NODE_MAINTENANCE, PASSING, SIDECAR_SUFFIX
from proconsul.domain.diagnosis.causes import health, maintenance
from proconsul.domain.diagnosis.causes import machine as causes
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.diagnosis.maintenance import STATES, maintenance_cause
from proconsul.domain.mesh.shared_envoy import SHARED_ID
from proconsul.host.services import sidecar
from proconsul.host.services.listing import (
    InstanceOrigin,
    InstanceState,
    ListedInstance,
    list_instances,
)
from proconsul.host.services.ports import exposure
from proconsul.host.status.observations import (
    LocalMachine,
    MachineObservations,
    ObservedRegistrations,
    ObservedService,
    Unobserved,
)
from proconsul.host.status.rows import StatusRow
from proconsul.host.unit_roles import PROXY_ROLES, proxies_of
from proconsul.util.quoting import quoted_name

OUTPUT_CHARS_MAX = 80


def instance_rows(observed: MachineObservations) -> Iterator[StatusRow]:
    """Yields rows for the node's failing checks, for the added services, and for all others."""
    machine = observed.machine
    registered = observed.registrations
    for lacking in observed.missing:
        state = "is missing: it ran on the machine that this one has replaced"
        finding = machine.found(causes.SERVICE_NOT_RESTORED, state, lacking.name)
        yield StatusRow.of(f"Service {lacking.id}", finding)
    if isinstance(registered, Unobserved):
        subjects = [f"Service {service.definition.id}" for service in observed.services]
        yield from (
            StatusRow.unchecked(name, machine, registered) for name in subjects or ["Services"]
        )
        return
    yield from _node_rows(machine, registered)
    others = set(registered.services)
    for service in observed.services:
        added = service.definition
        others -= {added.id, added.id + SIDECAR_SUFFIX}
        yield _added_row(machine, registered, service)
        if warning := service.namesake_warning:
            finding = machine.found(causes.NAME_UNDECIDED, warning, added.name, instance=added.id)
            yield StatusRow.of(f"Name {added.name}", finding)
    for listed in list_instances(registered.services, registered.checks):
        if listed.origin is InstanceOrigin.DECLARED:
            others -= {listed.id, listed.id + SIDECAR_SUFFIX}
            yield _device_row(machine, registered, listed)
    for role in proxies_of(machine.roles):
        if role.service not in others:
            finding = machine.found(causes.PROXY_FAILS, "not registered", unit=role.unit)
            yield StatusRow.of(role.name.capitalize(), finding)
    yield from (_other_row(machine, registered, instance) for instance in sorted(others))
    for proxy_id, problems in sorted(registered.proxy_problems.items()):
        state = problems[0] + (f" (and {len(problems) - 1} more)" if problems[1:] else "")
        yield StatusRow.of(
            f"Proxy {quoted_name(proxy_id)}", machine.found(causes.PROXY_INCOMPLETE, state)
        )


def _node_rows(machine: LocalMachine, registered: ObservedRegistrations) -> Iterator[StatusRow]:
    for check in _failing(registered, ""):
        if check.check_id == NODE_MAINTENANCE:
            state = f"in maintenance: {check.notes[:OUTPUT_CHARS_MAX]}"
            yield StatusRow.of("Node", machine.found(maintenance.NODE_MAINTENANCE, state))
        else:
            yield StatusRow.of(
                f"Check {quoted_name(check.check_id)}",
                machine.found(causes.CHECK_FAILS, _describe(check)),
            )


def _added_row(
    machine: LocalMachine, registered: ObservedRegistrations, service: ObservedService
) -> StatusRow:
    subject = f"Service {service.definition.id}"
    if isinstance(service.has_valid_token, Unobserved):
        return StatusRow.unchecked(subject, machine, service.has_valid_token)
    if finding := _added_finding(machine, registered, service):
        return StatusRow.of(subject, finding)
    added = service.definition
    state = f"healthy at {added.endpoint}" if added.port else "healthy, and only makes calls"
    if added.port and not any(check.service_id == added.id for check in registered.checks):
        state = f"not checked: its calls go to {added.endpoint}"
    if finding := exposure(service.definition, service.outside_addresses):
        return StatusRow(subject, f"{state}, but {finding.reason}", finding)
    return StatusRow(subject, state)


def _added_finding(
    machine: LocalMachine, registered: ObservedRegistrations, service: ObservedService
) -> Finding | None:
    added = service.definition
    if added.id not in registered.services:
        return machine.found(
            causes.SERVICE_MISSING, "not registered", added.name, instance=added.id
        )
    if not service.has_valid_token:
        state = "its token is not valid, so its sidecar gets no updates"
        return machine.found(causes.SERVICE_TOKEN, state, added.name, instance=added.id)
    if planned := _maintenance(machine, registered, added.id):
        return planned
    if checks := _failing(registered, added.id + SIDECAR_SUFFIX):
        state = f"its sidecar is {_describe(checks[0])}"
        return machine.found(causes.PROXY_FAILS, state, unit=sidecar.unit_of(added.envoy_id))
    if checks := _failing(registered, added.id):
        if added.external:
            # The reason follows the address, and the names of managed databases are long.
            state = _describe(checks[0], len(added.endpoint) + 2 * OUTPUT_CHARS_MAX)
            return machine.found(causes.EXTERNAL_FAILS, state, address=added.endpoint)
        return machine.found(causes.APPLICATION_FAILS, _describe(checks[0]), address=added.endpoint)
    return None


def _device_row(
    machine: LocalMachine, registered: ObservedRegistrations, device: ListedInstance
) -> StatusRow:
    subject = f"Device {quoted_name(device.name)}"
    state = f"{device.state}: {device.reason[: 3 * OUTPUT_CHARS_MAX]}"
    if device.state is InstanceState.NOT_SERVED:
        return StatusRow.of(subject, machine.found(causes.DEVICE_NOT_SERVED, state))
    if planned := _maintenance(machine, registered, device.id):
        return StatusRow.of(subject, planned)
    if device.state is InstanceState.PROXY_FAILS:
        unit = sidecar.unit_of(SHARED_ID)
        return StatusRow.of(subject, machine.found(causes.PROXY_FAILS, state, unit=unit))
    if device.state is InstanceState.DOWN:
        finding = machine.found(causes.EXTERNAL_FAILS, state, address=device.address)
        return StatusRow.of(subject, finding)
    return StatusRow(subject, f"served at {device.address}")


def _other_row(
    machine: LocalMachine, registered: ObservedRegistrations, instance: str
) -> StatusRow:
    subject = f"Service {quoted_name(instance)}"
    application = registered.services[instance].proxy.destination_service_id
    if planned := _maintenance(machine, registered, application or instance):
        return StatusRow.of(subject, planned)
    if not (checks := _failing(registered, instance)):
        return StatusRow(subject, "healthy")
    unit = next((proxy.unit for proxy in PROXY_ROLES if proxy.service == instance), "")
    cause = causes.PROXY_FAILS if unit else causes.CHECK_FAILS
    finding = machine.found(cause, _describe(checks[0]), unit=unit)
    if unit and registered.services[instance].kind == MESH_GATEWAY:  # The probes may explain it.
        finding = replace(finding, cause=health.MACHINE_GATEWAY)
    return StatusRow.of(subject, finding)


def _maintenance(
    machine: LocalMachine, registered: ObservedRegistrations, instance: str
) -> Finding | None:
    proxies = {
        service.id
        for service in registered.services.values()
        if service.kind and instance in (service.id, service.proxy.destination_service_id)
    }
    owners = {"", instance, *proxies}
    check_ids = [check.check_id for check in registered.checks if check.service_id in owners]
    cause = maintenance_cause(check_ids, has_proxy=bool(proxies))
    return machine.found(cause, STATES[cause], instance=instance) if cause else None


def _failing(registered: ObservedRegistrations, instance: str) -> list[AgentCheck]:
    """Returns the checks that do not pass. An alias only repeats the result of another check."""
    own = (check for check in registered.checks if check.service_id == instance)
    return [check for check in own if check.status != PASSING and check.type != "alias"]


def _describe(check: AgentCheck, chars_max: int = OUTPUT_CHARS_MAX) -> str:
    return f"{check.status}: {check.output[:chars_max] or 'no result yet'}"
