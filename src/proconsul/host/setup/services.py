"""Starts the agent and the gateway of a machine whose files are written, and waits until they work."""

from __future__ import annotations

import shlex
import time
from contextlib import suppress
from pathlib import Path

from proconsul.cli.command import out
from proconsul.client import ApiError, Client, ConnectionSettings
from proconsul.domain.catalog.types import PASSING, SERF_CHECK_ID
from proconsul.domain.enrolment.machines import GATEWAY_SERVICE
from proconsul.host import system as host
from proconsul.host import texts, units
from proconsul.host.setup import sockets
from proconsul.host.setup.spec import GATEWAY_PORT, HOST_DNS, Plan
from proconsul.settings.agent import AgentConfig
from proconsul.util.address import host_port, reachable_host
from proconsul.util.command_errors import CommandError

POLL_S = 0.2


def _commands(plan: Plan) -> dict[str, list[str]]:
    """Returns the command lines by the names of their units, without the addresses of sockets."""
    program = host.program()
    commands = {texts.AGENT_UNIT: [program, "agent", "-config-dir", str(plan.config)]}
    if plan.wan_address:
        address = plan.machine.address
        lan = host_port((plan.address_template(), GATEWAY_PORT))
        wan = lan if plan.wan_address == (address, GATEWAY_PORT) else host_port(plan.wan_address)
        commands[texts.GATEWAY_UNIT] = [
            program, "connect", "envoy", "-gateway=mesh", "-register", "-expose-servers",
            "-address", lan,
            "-wan-address", wan,
            "-token-file", str(plan.config / texts.GATEWAY_TOKEN_FILE),
        ]  # fmt: skip
    return commands


def write_units(plan: Plan, config: AgentConfig) -> None:
    """Installs the units that the machine needs, and removes the others."""
    units.install(texts.AGENT_UNIT, texts.AGENT_DROP_IN)
    for name in added_services(plan.config):
        units.install(texts.SIDECAR_UNIT + name, texts.sidecar_drop_in(name))
    if command := _commands(plan).get(texts.GATEWAY_UNIT):
        units.install(texts.GATEWAY_UNIT, texts.gateway_drop_in(command))
    else:
        units.remove(texts.GATEWAY_UNIT)
    if HOST_DNS in plan.declined or not config.addresses.dns:
        units.remove(texts.DNS_UNIT)
    elif units.state("systemd-resolved") == "active":
        address, port = config.addresses.dns[0]
        server = host_port((reachable_host(address), port))
        units.install(texts.DNS_UNIT, texts.dns_drop_in(server, config.domain))


def added_services(config: Path) -> list[str]:
    """Returns the IDs of the instances whose sidecar has a unit."""
    files = sorted(config.glob(f"{texts.SERVICE_TOKEN_PREFIX}*"))
    names = (path.name.partition("-")[2] for path in files)
    return [name for name in names if units.drop_in(texts.SIDECAR_UNIT + name).exists()]


def _start_host_dns(config: AgentConfig) -> None:
    """The agent works without it, so a failure only causes a warning."""
    try:
        host.run("systemctl", "enable", "--now", texts.DNS_UNIT)
    except CommandError:
        out(
            f"==> Warning: systemd-resolved was not configured. See `journalctl -u {texts.DNS_UNIT}`"
        )
    else:
        out(
            "==> Programs on this machine can look up the services of"
            f" {config.datacenter} as NAME.service.{config.domain.rstrip('.')}"
        )


def print_commands(plan: Plan, config: AgentConfig) -> None:
    """Prints what a service manager has to run."""
    user = "" if plan.directory else f" as the user {texts.USER}"
    out(f"==> Nothing was started. Run this{user}, and keep it running:\n")
    for name, command in _commands(plan).items():
        if name == texts.GATEWAY_UNIT:
            command.extend(sockets.envoy_flags(config, plan.directory, GATEWAY_SERVICE))
        if name == texts.GATEWAY_UNIT and plan.directory is None:
            at = command.index("-token-file")
            del command[at : at + 2]
            out(f"\n{texts.GATEWAY_BY_HAND}:\n")
        out(f"    {shlex.join(command)}")


def start(plan: Plan, config: AgentConfig, wait_s: float) -> bool:
    """Starts the units. Returns True if they work, and False if it did not wait. Raises `CommandError`."""
    names = list(_commands(plan))
    sidecars = [texts.SIDECAR_UNIT + name for name in added_services(plan.config)]
    for unit in (texts.GATEWAY_UNIT, *sidecars) if plan.wan_address else sidecars:
        with suppress(ApiError):  # `status` reports an Envoy that does not respond
            if not sockets.is_protected(unit):
                units.stop(unit)
    units.start(*names, *sidecars)
    out(f"==> Started {' and '.join(names)}")
    if units.drop_in(texts.DNS_UNIT).exists():
        _start_host_dns(config)
    if config.bootstrap_expect or not (config.server or config.join_lan.retry_join):
        out(
            f"==> {config.node_name} will be ready when the servers of {plan.datacenter} are set up"
        )
        return False
    if wait_s <= 0:
        return False
    deadline = time.monotonic() + wait_s
    while problem := _problem(plan, config):
        if time.monotonic() >= deadline:
            raise CommandError(
                f"{config.node_name} is set up and keeps trying, but is not ready after {wait_s:g} s:"
                f" {problem}\nSee `journalctl -u {' -u '.join(names)}`, and check that the ports 8300 to"
                " 8302 are open within the datacenter. Repeat this command to check again"
            )
        time.sleep(POLL_S)
    out(f"==> {config.node_name} is ready")
    return True


def _problem(plan: Plan, config: AgentConfig) -> str:
    """Returns "" if the leader accepts the machine's token, and lists it and its gateway as healthy."""
    scheme, _, address = sockets.http_url(config).partition("://")
    agent = Client(
        ConnectionSettings(address, scheme, config.acl.tokens.dns, listening_user=texts.USER)
    )
    try:
        checks = agent.get(f"/v1/health/node/{config.node_name}")
    except ApiError as error:
        return str(error)
    passing = {check["CheckID"] for check in checks if check["Status"] == PASSING}
    if SERF_CHECK_ID not in passing:
        return "the servers do not list it as alive, or do not know its tokens yet"
    if plan.wan_address and f"service:{GATEWAY_SERVICE}" not in passing:
        return "its gateway does not listen"
    if plan.wan_address and units.state(texts.GATEWAY_UNIT) == "activating":
        return "its gateway is still starting"
    return ""
