"""Observes the rules that keep local users from the ports of the agent and of services, and shows them."""

from collections.abc import Iterator, Sequence

from proconsul.domain.diagnosis.causes import machine as causes
from proconsul.host.firewall import agent_ports, chains, users
from proconsul.host.firewall.chains import FilterChain, FilterRule
from proconsul.host.installed import Installed
from proconsul.host.services import callers
from proconsul.host.services.definition import Definition
from proconsul.host.status.observations import (
    LocalMachine,
    ObservedCallers,
    ObservedFirewall,
    Unobserved,
)
from proconsul.host.status.rows import StatusRow
from proconsul.util.command_errors import CommandError


def observe_firewall(machine: Installed, services: Sequence[Definition]) -> ObservedFirewall:
    """Returns the state of the rules. With `-dir` there are none, so iptables is not run."""
    rules = agent_ports.rules_for(machine.config.addresses) if machine.has_units else []
    observed = (
        _callers(machine, row)
        for row in services
        if machine.directory is None or row.upstream_addresses
    )
    return ObservedFirewall(
        guards_agent=_are_in_force(agent_ports.CHAIN, rules),
        callers=[row for row in observed if row.allowed.targets(row.service)],
    )


def _callers(machine: Installed, service: Definition) -> ObservedCallers:
    allowed = callers.read(machine.folder, service.id)
    calling = callers.application_users(service) if service.upstream_addresses else set()
    refused = sorted(filter(allowed.refuses, calling))
    return ObservedCallers(
        service,
        allowed,
        is_enforced=_are_in_force(callers.CHAIN, callers.rules_for(service, allowed)),
        refused_application=users.name_of(refused[0]) if refused else "",
    )


def _are_in_force(chain: FilterChain, rules: Sequence[FilterRule]) -> bool | Unobserved:
    try:
        return chains.are_in_force(chain, rules)
    except CommandError, OSError:
        return Unobserved("iptables does not work here")


def firewall_rows(machine: LocalMachine, firewall: ObservedFirewall) -> Iterator[StatusRow]:
    """Yields who may call each service. A machine without a firewall stays green."""
    if firewall.guards_agent is not True:
        state = (
            f"a local user could pose as the stopped agent, because {_why(firewall.guards_agent)}"
        )
        yield StatusRow("Firewall", state, machine.found(causes.RULE_MISSING, state), True)
    for row in firewall.callers:
        service = row.service
        subject = f"Users of {service.id}"
        targets = row.allowed.targets(service)
        state = f"{row.allowed.describe()} may call {targets}"
        if row.is_enforced is not True:
            state = f"every local user can call {targets}, because {_why(row.is_enforced)}"
            finding = machine.found(causes.RULE_MISSING, state, service.name)
            yield StatusRow(subject, state, finding, isinstance(row.is_enforced, Unobserved))
        elif row.refused_application:
            state += f", but it runs as {row.refused_application}"
            finding = machine.found(causes.USER_REFUSED, state, service.name, instance=service.id)
            yield StatusRow.of(subject, finding)
        elif row.allowed.is_everybody and machine.directory is None:
            yield StatusRow(
                subject, f"{state}. To limit that, repeat services add with -allow-user"
            )
        else:
            yield StatusRow(subject, state)


def _why(gap: bool | Unobserved) -> str:
    return gap.error if isinstance(gap, Unobserved) else "a rule of the firewall is missing"
