"""Waits until a machine that `setup` has started works, and says what was verified."""

import time
from contextlib import suppress
from copy import replace
from http import HTTPStatus

from proconsul.client import ApiError, Client
from proconsul.domain.catalog.types import PASSING, SERF_CHECK_ID
from proconsul.domain.diagnosis.causes import machine as causes
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.diagnosis.maintenance import maintenance_cause, maintenance_finding
from proconsul.domain.enrolment.machines import (
    GATEWAY_SERVICE,
    SSH,
)
from proconsul.domain.federation.remedies import investigate, provided
from proconsul.federation.status.proxy_causes import PROXY_CAUSES
from proconsul.federation.status.reports import ProbeReport
from proconsul.host import texts, units
from proconsul.host.installed import Installed
from proconsul.host.progress import Progress
from proconsul.host.setup.http_proxy import configured_gateways, find_responding
from proconsul.host.setup.reachability import (
    branch_finding,
    choose_witness,
    is_unreachable,
    witness_finding,
)
from proconsul.host.setup.spec import MachineSpec
from proconsul.host.status.advice import remedy_on
from proconsul.host.status.entrance import entrance_finding, observe_entrance
from proconsul.host.status.observations import LocalMachine
from proconsul.host.status.observer import to_report
from proconsul.host.status.system import describe_machine
from proconsul.host.unit_roles import UnitRole, proxies_of
from proconsul.net.http_proxy import ProxyError
from proconsul.settings.agent import AgentConfig
from proconsul.util.address import host_port
from proconsul.util.command_errors import CommandError

POLL_S = 0.2
PROBE_S = 1.0
INCONCLUSIVE_S = 30.0
"""How long a gateway waits for other datacenters that may be down for their own reasons."""
_OPEN_UPLINK = (
    investigate("check that the gateway runs, and let this machine connect to that address")
    + provided(
        "only port 443 is open",
        investigate("run `proconsul setup -wan-address HOST:443` on that gateway"),
    )
    + provided("only an HTTP proxy leads out", investigate("add `-http-proxy URL` here"))
)


def wait_until_ready(
    spec: MachineSpec, config: AgentConfig, wait_s: float, report: Progress
) -> None:
    """Returns once the servers know the machine's tokens.

    Raises `CommandError` if they do not after `wait_s`, or if other datacenters cannot reach its gateway.
    """
    installed = Installed(spec.directory, config, spec.stamp)
    machine = describe_machine(installed)
    client = installed.client(config.acl.tokens.dns)
    deadline = time.monotonic() + wait_s
    while finding := _check_start(machine, client, proxies_of(machine.roles)) or _check_entrance(
        machine, installed
    ):
        if time.monotonic() >= deadline:
            raise _not_ready(machine, _with_uplink(spec, config, finding), wait_s)
        time.sleep(POLL_S)
    if not spec.wan_address:
        report(f"==> {machine.node} is ready")
        return
    address = host_port(spec.wan_address)
    route = _describe_route(machine, client, address)
    report(
        f"==> {machine.node} works in {machine.datacenter}. Checking that others reach it {route}"
    )
    outcome = _wait_for_witness(machine, client, address, deadline)
    if not isinstance(outcome, Finding):
        route = _describe_route(machine, client, address)  # A declaration may have arrived since.
        report(f"==> {machine.node} is ready: {outcome} reaches its gateway {route}")
    elif is_unreachable(machine, outcome):
        raise _not_ready(machine, outcome, wait_s)
    else:
        report(
            f"==> Not verified: {outcome.reason}\n    What to do: {remedy_on(machine, outcome.remedy)}"
        )


def _with_uplink(spec: MachineSpec, config: AgentConfig, finding: Finding) -> Finding:
    """A secondary's server learns its tokens from the primary, so its route there is the first suspect."""
    gateways = configured_gateways(config)
    if finding.cause is not causes.NOT_JOINED or not gateways:
        return finding
    try:
        if find_responding(spec, gateways, config.primary_datacenter, config.domain):
            return finding
    except ProxyError as error:
        if cause := PROXY_CAUSES.get(error.fault):
            return replace(finding, reason=str(error), remedy=cause.remedy)
    reason = f"no gateway responds at {' or '.join(map(host_port, gateways))}"
    return replace(finding, reason=reason, remedy=_OPEN_UPLINK)


def _describe_route(machine: LocalMachine, client: Client, address: str) -> str:
    """Says how others reach the gateway. It names the address if the servers do not respond."""
    with suppress(ApiError):
        report = to_report(client.federation.links(towards=machine.datacenter), ProbeReport)
        if machine.datacenter in report.outbound_only:
            return "through its tunnels"
    return f"at {address}"


def _not_ready(machine: LocalMachine, finding: Finding, wait_s: float) -> CommandError:
    return CommandError(
        f"{machine.node} is set up and keeps trying, but is not ready after {wait_s:g} s: {finding.reason}\n"
        f"What to do: {remedy_on(machine, finding.remedy)}. Repeat this command to check again"
    )


def _check_start(machine: LocalMachine, client: Client, proxies: list[UnitRole]) -> Finding | None:
    """Returns None if the leader accepts the machine's token, and lists it and its proxies as healthy."""
    try:
        checks = client.health.node(machine.node)
    except ApiError as error:
        finding = machine.found(causes.NOT_JOINED, str(error), unit=texts.AGENT_UNIT)
        if error.status != HTTPStatus.FORBIDDEN:
            return finding
        read_log, _open_ports = finding.remedy  # The refusal has come from a server.
        reason = f"the servers do not know its tokens yet: {error}"
        return replace(finding, reason=reason, remedy=(read_log,))
    passing = {check.check_id for check in checks if check.status == PASSING}
    if SERF_CHECK_ID not in passing:
        reason = "the servers do not list it as alive, or do not know its tokens yet"
        return machine.found(causes.NOT_JOINED, reason, unit=texts.AGENT_UNIT)
    for proxy in proxies:
        unit = proxy.unit
        if f"service:{proxy.service}" not in passing:
            return machine.found(causes.PROXY_FAILS, f"its {proxy.name} does not listen", unit=unit)
        if machine.has_units and units.state(unit) == "activating":
            return machine.found(
                causes.UNIT_STOPPED, f"its {proxy.name} is still starting", unit=unit
            )
    return None


def _check_entrance(machine: LocalMachine, installed: Installed) -> Finding | None:
    return entrance_finding(machine, observe_entrance(installed)) if SSH in machine.roles else None


def _wait_for_witness(
    machine: LocalMachine, client: Client, address: str, deadline: float
) -> str | Finding:
    """Returns a datacenter that reaches the gateway, or the last finding."""
    inconclusive_at = min(deadline, time.monotonic() + INCONCLUSIVE_S)
    while True:
        outcome = _find_witness(machine, client, address)
        if not isinstance(outcome, Finding):
            return outcome
        limit = deadline if is_unreachable(machine, outcome) else inconclusive_at
        if outcome.cause is causes.GATEWAY_UNVERIFIED or time.monotonic() >= limit:
            return outcome
        time.sleep(PROBE_S)


def _find_witness(machine: LocalMachine, client: Client, address: str) -> str | Finding:
    try:
        checks = client.health.node(machine.node)
        own = [check.check_id for check in checks if check.service_id in ("", GATEWAY_SERVICE)]
        if cause := maintenance_cause(own, has_proxy=True):
            return maintenance_finding(
                cause,
                GATEWAY_SERVICE,
                datacenter=machine.datacenter,
                node=machine.node,
                service=GATEWAY_SERVICE,
            )
        ours = to_report(client.federation.links(neighbours=True), ProbeReport)
        witness = choose_witness(machine, ours)
        if isinstance(witness, Finding):
            return witness
        if client.acl.own_token().local:  # Only a branch's machines have local tokens.
            return branch_finding(machine, witness, ours) or witness
        theirs = to_report(
            client.federation.links(dc=witness, towards=machine.datacenter), ProbeReport
        )
    except ApiError as error:
        return machine.found(
            causes.LINKS_UNKNOWN, f"the servers did not report: {error.body or error}"
        )
    return witness_finding(machine, address, witness, theirs) or witness
