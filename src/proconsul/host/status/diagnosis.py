"""Turns the observations of a machine into the rows of `status`. There is no I/O here."""

import time
from collections.abc import Iterator
from copy import replace

from proconsul.cluster.copies import files as copies
from proconsul.diagnostics.overview.server_rows import Overview
from proconsul.domain.diagnosis.catalog import received_finding
from proconsul.domain.diagnosis.causes import health, routes
from proconsul.domain.diagnosis.causes import machine as causes
from proconsul.domain.diagnosis.findings import Component
from proconsul.domain.enrolment.machines import SERVER
from proconsul.domain.federation.remedies import NO_HELP, investigate, provided
from proconsul.host import texts
from proconsul.host.status.edge import edge_rows
from proconsul.host.status.entrance import entrance_rows
from proconsul.host.status.firewall import firewall_rows
from proconsul.host.status.instances import instance_rows
from proconsul.host.status.links import awaited_server, link_rows, not_joined
from proconsul.host.status.observations import (
    LocalMachine,
    MachineObservations,
    ObservedSystem,
    ObservedUnit,
    Unobserved,
)
from proconsul.host.status.rows import StatusRow
from proconsul.host.status.site_services import down_service_rows, upkeep_rows
from proconsul.host.status.upstreams import upstream_rows
from proconsul.util.goduration import format_duration

_LOST_QUORUM = provided(NO_HELP, investigate("follow docs/how-to/runbooks/lost-quorum.md"))


def diagnose(observed: MachineObservations) -> list[StatusRow]:
    """Returns the rows, from the machine outwards. Equally urgent causes are advised in this order."""
    machine = observed.machine
    own = [*_system_rows(machine, observed.system), _agent_row(observed), _leader_row(observed)]
    if expired := _expired_root_row(machine, observed.system):
        return [*own, expired]  # Every link fails, and its usual remedies would mislead.
    return [
        *own,
        _certificate_row(machine, observed.system),
        *(_unit_row(machine, unit) for unit in observed.system.units),
        *instance_rows(observed),
        *link_rows(machine, observed.links),
        *upstream_rows(observed),
        *firewall_rows(machine, observed.system.firewall),
        *down_service_rows(observed),
        *upkeep_rows(observed),
        *edge_rows(machine, observed.edge),
        *entrance_rows(machine, observed.entrance),
        _snapshot_row(observed),
    ]


def _system_rows(machine: LocalMachine, system: ObservedSystem) -> Iterator[StatusRow]:
    if system.config_fault:
        state = f"is the last working one: {system.config_fault!r}"
        yield StatusRow.of("Configuration", machine.found(health.CONFIGURATION_NOT_IN_FORCE, state))
    state = f"{machine.node} in {machine.datacenter} at {machine.address}, {' and '.join(machine.roles)}"
    if system.lost_address:
        state += f", but it no longer has the address {system.lost_address}"
        yield StatusRow.of("Machine", machine.found(causes.ADDRESS_CHANGED, state))
    else:
        yield StatusRow("Machine", state)
    if system.has_envoys_on_tcp:
        state = "use TCP ports, where local users can take them over"
        yield StatusRow.of("Envoys", machine.found(causes.WITHOUT_SOCKETS, state))
    for port, user in system.foreign_listeners.items():
        state = f"is held by the user {user}, and not by the agent"
        yield StatusRow.of(f"Port {port}", machine.found(causes.PORT_TAKEN, state))
    for path, report in system.incidents.items():
        yield StatusRow.of("Data", machine.found(causes.INCIDENT, report, path=str(path)))


def _agent_row(observed: MachineObservations) -> StatusRow:
    machine = observed.machine
    system = observed.system
    agent = observed.agent
    if system.fence is not None:
        remedy = investigate(
            copies.remedy(system.data_dir, "" if SERVER in machine.roles else machine.node)
        )
        return StatusRow.of(
            "Agent", causes.FENCED.found(f"is fenced: {system.fence!r}", remedy=remedy)
        )
    if isinstance(agent, Unobserved):
        state = "does not respond"
        state += system.agent_unit_state and f", and its unit is {system.agent_unit_state}"
        return StatusRow.of(
            "Agent", machine.found(causes.AGENT_STOPPED, state, unit=texts.AGENT_UNIT)
        )
    if agent is None:
        return StatusRow("Agent", "running")
    if agent.addr != machine.address:
        state = f"running at the old address {agent.addr}"
        return StatusRow.of("Agent", machine.found(causes.ADDRESS_CHANGED, state))
    return StatusRow("Agent", f"running, proconsul {agent.tags.get('proconsul')}")


def _leader_row(observed: MachineObservations) -> StatusRow:
    machine = observed.machine
    leader = observed.leader
    if isinstance(observed.agent, Unobserved):
        return StatusRow.unchecked("Leader", machine, observed.agent)
    if isinstance(leader, Unobserved):
        return StatusRow.of(
            "Leader", machine.found(causes.NO_SERVER, f"no server responds: {leader.error}")
        )
    if leader:
        return StatusRow("Leader", leader)
    if new := not_joined(observed.links, machine.datacenter):
        return StatusRow("Leader", f"not known: {new.reason}", new)
    awaited = awaited_server(observed.links, machine.datacenter)
    finding = awaited or routes.NO_LEADER.found(datacenter=machine.datacenter)
    finding = replace(finding, node="", remedy=finding.remedy + _LOST_QUORUM)
    return StatusRow("Leader", f"none: {awaited.reason}" if awaited else "none", finding)


def _expired_root_row(machine: LocalMachine, system: ObservedSystem) -> StatusRow | None:
    if system.last_root is None or system.now_s < system.last_root.ends_s:
        return None
    ended = time.strftime("%F", time.gmtime(system.last_root.ends_s))
    state = f"its root has expired on {ended}, so services and links were not checked"
    finding = machine.found(causes.ROOT_EXPIRED, state, roles=",".join(machine.roles))
    return StatusRow.of("Certificate", finding)


def _certificate_row(machine: LocalMachine, system: ObservedSystem) -> StatusRow:
    validity = system.certificate
    if isinstance(validity, Unobserved):
        return StatusRow.of(
            "Certificate", machine.found(causes.CERTIFICATE_INVALID, validity.error)
        )
    if fault := validity.fault(system.now_s):
        return StatusRow.of("Certificate", machine.found(causes.CERTIFICATE_INVALID, fault.reason))
    return StatusRow(
        "Certificate", time.strftime("valid until %F %R UTC", time.gmtime(validity.ends_s))
    )


def _unit_row(machine: LocalMachine, unit: ObservedUnit) -> StatusRow:
    state = f"{unit.name} is {unit.state}"
    if unit.state != "active":
        return StatusRow.of(unit.subject, machine.found(causes.UNIT_STOPPED, state, unit=unit.name))
    if unit.is_protected:
        return StatusRow(unit.subject, state)
    if unit.is_protected is None:
        state += ", but its admin interface does not respond"
    else:
        state += ", but does not use its Unix sockets yet"
    return StatusRow.of(
        unit.subject, machine.found(causes.ENVOY_UNPROTECTED, state, unit=unit.name)
    )


def _snapshot_row(observed: MachineObservations) -> StatusRow:
    machine = observed.machine
    match observed.snapshots:
        case None:
            return StatusRow(
                "Snapshot", "none is scheduled" if SERVER in machine.roles else "see a server"
            )
        case Unobserved() as gap:
            return StatusRow.unchecked("Snapshot", machine, gap)
        case Overview() as overview:
            return _last_snapshot(machine, overview)
        case files:
            return StatusRow("Snapshot", str(files[-1]) if files else "none on this machine")


def _last_snapshot(machine: LocalMachine, overview: Overview) -> StatusRow:
    findings = (received_finding(advice, machine.datacenter) for advice in overview.advice)
    found = [each for each in findings if each.cause.component is Component.SNAPSHOTS]
    finding = min(found, key=lambda each: each.cause.is_tolerated, default=None)
    reason = f". {finding.reason}" if finding else ""
    if not ((report := overview.snapshots) and report.last):
        return StatusRow(
            "Snapshot",
            f"none yet{reason}",
            finding or machine.found(causes.NO_SNAPSHOT, "none yet"),
        )
    age = format_duration(report.age_seconds or 0)
    directory = report.last.location.rpartition("/")[0]
    return StatusRow(
        "Snapshot",
        f"up to date {age} ago, in {directory} on {report.last.node}{reason}",
        finding,
        is_tolerated=finding is not None and finding.cause.is_tolerated,
    )
