"""Observes the firewall's rules for the agent, the gateway and the services, and shows them."""

from collections.abc import Iterator, Sequence

from proconsul.domain.diagnosis.causes import machine as causes
from proconsul.host import texts, units
from proconsul.host.firewall import agent_ports, gateway_limit, old_chains, tables, users
from proconsul.host.firewall.rules import FirewallTable
from proconsul.host.installed import Installed
from proconsul.host.services import callers, enforcement
from proconsul.host.services.callers import AllowedUsers
from proconsul.host.services.definition import Definition
from proconsul.host.services.enforcement import GuardedInstance
from proconsul.host.status.observations import (
    LocalMachine,
    ObservedCallers,
    ObservedFirewall,
    TableState,
)
from proconsul.host.status.rows import StatusRow
from proconsul.util import closed_upstreams

_REASONS = {
    TableState.MISSING: "the firewall's rules are missing or outdated",
    TableState.UNAVAILABLE: "nftables does not work here",
    TableState.OLD_CHAINS: "the firewall still has the rules from before the upgrade",
}


def observe_firewall(machine: Installed, services: Sequence[Definition]) -> ObservedFirewall:
    """Returns the state of the rules. With `-dir` there are none, so nft is not run."""
    if machine.directory is not None:
        calling = (row for row in services if row.upstream_addresses)
        return ObservedFirewall(callers=[_callers(machine, row) for row in calling])
    instances = enforcement.read_all(machine.folder)
    state = _state_of(enforcement.table_for(instances))
    observed = [_callers(machine, row, instances) for row in services]
    if not machine.has_units:
        return ObservedFirewall(services=state, callers=observed)
    agent = _state_of(agent_ports.table_for(machine.config.addresses))
    if state is TableState.UNAVAILABLE and agent is TableState.OLD_CHAINS:
        state = agent  # A machine with only devices had no chain for its services.
    return ObservedFirewall(
        agent=agent,
        gateway=_state_of(gateway_limit.table_for(machine)),
        services=state,
        is_watched=units.state(texts.FIREWALL_UNIT) == "active",
        callers=observed,
    )


def _callers(
    machine: Installed, service: Definition, instances: Sequence[GuardedInstance] = ()
) -> ObservedCallers:
    allowed = callers.read(machine.folder, service.id)
    calling = callers.application_users(service) if service.upstream_addresses else set()
    refused = sorted(filter(allowed.refuses, calling))
    can_close = machine.has_units and bool(service.upstream_addresses)
    addresses = set(callers.application_addresses(service))
    sharing = [
        (other.id, admitted)
        for other, admitted in instances
        if other.id != service.id
        and not admitted.is_everybody
        and addresses.intersection(callers.application_addresses(other))
    ]
    return ObservedCallers(
        service,
        allowed,
        is_port_open=callers.is_open_to_all(service, allowed),
        sharing=sharing,
        are_upstreams_closed=can_close and closed_upstreams.are_closed(service.id),
        refused_application=users.name_of(refused[0]) if refused else "",
    )


def _state_of(table: FirewallTable) -> TableState:
    if tables.is_in_force(table):
        return TableState.IN_FORCE
    if (chain := tables.OLD_CHAINS.get(table.name)) and old_chains.is_in_force(chain):
        return TableState.OLD_CHAINS
    return TableState.MISSING if tables.is_available() else TableState.UNAVAILABLE


def firewall_rows(machine: LocalMachine, firewall: ObservedFirewall) -> Iterator[StatusRow]:
    """Yields who may call each service. Without a firewall, only a guarded service is a problem."""
    gaps = (
        (firewall.agent, "a local user could pose as the stopped agent"),
        (firewall.gateway, "one address could take all connections of the gateway"),
    )
    for state, gap in gaps:
        if state is not TableState.IN_FORCE:
            yield _gap_row(machine, "Firewall", gap, state)
    if not firewall.is_watched and firewall.agent is not TableState.UNAVAILABLE:
        reason = (
            f"its rules would not return after a flush, because {texts.FIREWALL_UNIT} does not run"
        )
        finding = machine.found(causes.RULES_UNWATCHED, reason, unit=texts.FIREWALL_UNIT)
        yield StatusRow.of("Firewall", finding)
    for row in firewall.callers:
        subject = f"Users of {row.service.id}"
        if row.service.port and not callers.application_addresses(row.service):
            yield StatusRow(
                subject,
                f"{row.service.endpoint} is not guarded, because it is given by a host name."
                " Every local user can call it",
            )
        if port_state := _port_state(row, firewall.services):
            yield StatusRow(subject, port_state)
        if targets := callers.targets(row.service, with_port=not port_state):
            yield _callers_row(machine, row, targets, firewall.services)


def _port_state(row: ObservedCallers, rules: TableState) -> str:
    """Returns who can call the application, or "" if those are the instance's own users."""
    port = callers.targets(row.service, with_upstreams=False)
    if row.is_port_open:
        state = f"{port} listens on all addresses, so every local user can call it"
        if row.allowed.is_port_public or rules is not TableState.IN_FORCE:
            return state
        return f"{state}, except at {row.service.address}"
    if not (row.sharing and rules is TableState.IN_FORCE):
        return ""
    names = {*row.allowed.names, *(name for _, other in row.sharing for name in other.names)}
    admitted = AllowedUsers(tuple(sorted(names)))
    others = ", ".join(name for name, _ in row.sharing)
    return f"{admitted.describe()} may call {port}, which it shares with {others}"


def _callers_row(
    machine: LocalMachine, row: ObservedCallers, targets: str, rules: TableState
) -> StatusRow:
    service = row.service
    subject = f"Users of {service.id}"
    state = f"{row.allowed.describe()} may call {targets}"
    if row.are_upstreams_closed:
        reason = _REASONS.get(rules, _REASONS[TableState.MISSING])
        state = f"its upstreams are closed when its sidecar starts, because {reason}"
        if not (row.allowed.is_everybody or rules is TableState.IN_FORCE):
            state += f". Nothing guards {targets}"
        return StatusRow.of(subject, machine.found(causes.RULE_MISSING, state, service.name))
    if row.allowed.is_everybody:
        advice = ". To limit that, repeat services add with -allow-user"
        return StatusRow(subject, state + (advice if machine.directory is None else ""))
    if rules is not TableState.IN_FORCE:
        gap = f"other local users may reach {targets}"
        if rules is TableState.UNAVAILABLE and service.upstream_addresses and machine.has_units:
            gap += ", and the next boot closes its upstreams"
        return _gap_row(machine, subject, gap, rules, service.name)
    if row.refused_application:
        state += f", but it runs as {row.refused_application}"
        finding = machine.found(causes.USER_REFUSED, state, service.name, instance=service.id)
        return StatusRow.of(subject, finding)
    return StatusRow(subject, state)


def _gap_row(
    machine: LocalMachine, subject: str, gap: str, rules: TableState, service: str = ""
) -> StatusRow:
    """The old chains are tolerated, because an upgrade must not fail for lack of a download."""
    state = f"{gap}, because {_REASONS[rules]}"
    is_old = rules is TableState.OLD_CHAINS
    finding = machine.found(causes.OLD_RULES if is_old else causes.RULE_MISSING, state, service)
    return StatusRow(subject, state, finding, is_tolerated=is_old or not service)
