"""Starts the agent and the gateway of a machine whose files are written, and waits until they work."""

from __future__ import annotations

import shlex
import time
from collections.abc import Sequence

from proconsul.cli.client import ApiError, Client, ConnectionSettings
from proconsul.cli.command import out
from proconsul.cli.errors import CommandError
from proconsul.cli.setup import host, texts
from proconsul.cli.setup.plan import GATEWAY_PORT, Plan
from proconsul.domain.catalog.types import PASSING, SERF_CHECK_ID
from proconsul.domain.enrolment.machines import GATEWAY_SERVICE
from proconsul.runtime import atomic_file
from proconsul.settings.agent import AgentConfig
from proconsul.settings.network import ListenAddress
from proconsul.util.address import host_port

GATEWAY_ADMIN_PORT = 19443
"""Leaves Envoy's usual port, 19000, to a sidecar on the same machine."""
POLL_S = 0.2


def _commands(plan: Plan, config: AgentConfig) -> dict[str, list[str]]:
    """Returns the command lines by the names of their units."""
    program = host.program()
    commands = {texts.AGENT_UNIT: [program, "agent", "-config-dir", str(plan.config)]}
    if plan.wan_address:
        address = plan.machine.address
        # Several gateways on one machine differ in their loopback addresses.
        admin = address if address.startswith("127.") else "127.0.0.1"
        commands[texts.GATEWAY_UNIT] = [
            program, "connect", "envoy", "-gateway=mesh", "-register", "-expose-servers",
            "-address", host_port((address, GATEWAY_PORT)),
            "-wan-address", host_port(plan.wan_address),
            "-token-file", str(plan.config / texts.GATEWAY_TOKEN_FILE),
            "-http-addr", _url(config.addresses.http),
            "-grpc-addr", _url(config.addresses.grpc),
            "-admin-bind", host_port((admin, GATEWAY_ADMIN_PORT)),
        ]  # fmt: skip
    return commands


def _url(addresses: Sequence[ListenAddress]) -> str:
    """Prefers TCP, because the gateway's user cannot reach the agent's Unix sockets."""
    first = min(addresses, key=lambda address: isinstance(address, str))
    return f"unix://{first}" if isinstance(first, str) else f"http://{host_port(first)}"


def write_units(plan: Plan, config: AgentConfig) -> None:
    """Writes the gateway's drop-in, and the units that no package has installed, if there is systemd."""
    if not host.UNIT_DIRECTORY.is_dir():
        return
    for name, command in _commands(plan, config).items():
        is_agent = name == texts.AGENT_UNIT
        unit = (texts.agent_unit if is_agent else texts.gateway_unit)(command[0])
        own = host.UNIT_DIRECTORY / f"{name}.service"
        packaged = host.PACKAGED_UNIT_DIRECTORY / own.name
        if packaged.exists() and packaged.read_bytes() == unit.encode():
            own.unlink(missing_ok=True)  # It would hide the changes of later packages.
        else:
            atomic_file.write(own, unit, 0o644)
        if not is_agent:
            # The name sorts before override.conf, so that `systemctl edit` wins.
            drop_in = own.with_suffix(".service.d") / "10-setup.conf"
            atomic_file.write(drop_in, texts.gateway_drop_in(command), 0o644)


def print_commands(plan: Plan, config: AgentConfig) -> None:
    """Prints what a service manager has to run."""
    user = "" if plan.directory else f" as the user {texts.USER}"
    out(f"==> Nothing was started. Run this{user}, and keep it running:\n")
    for name, command in _commands(plan, config).items():
        if name == texts.GATEWAY_UNIT and plan.directory is None:
            at = command.index("-token-file")
            del command[at : at + 2]
            out(f"\n{texts.GATEWAY_BY_HAND}:\n")
        out(f"    {shlex.join(command)}")


def start(plan: Plan, config: AgentConfig, wait_s: float) -> bool:
    """Starts the units. Returns True if they work, and False if it did not wait. Raises `CommandError`."""
    units = list(_commands(plan, config))
    host.run("systemctl", "daemon-reload")
    for unit in units:
        host.run("systemctl", "enable", "--now", "--no-block", unit)
    out(f"==> Started {' and '.join(units)}")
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
                f" {problem}\nSee `journalctl -u {' -u '.join(units)}`, and check that the ports 8300 to"
                " 8302 are open within the datacenter. Repeat this command to check again"
            )
        time.sleep(POLL_S)
    out(f"==> {config.node_name} is ready")
    return True


def _problem(plan: Plan, config: AgentConfig) -> str:
    """Returns "" if the leader accepts the machine's token, and lists it and its gateway as healthy."""
    scheme, _, address = _url(config.addresses.http).partition("://")
    agent = Client(ConnectionSettings(address, scheme, config.acl.tokens.dns))
    try:
        checks = agent.get(f"/v1/health/node/{config.node_name}")
    except ApiError as error:
        return str(error)
    passing = {check["CheckID"] for check in checks if check["Status"] == PASSING}
    if SERF_CHECK_ID not in passing:
        return "the servers do not list it as alive, or do not know its tokens yet"
    if plan.wan_address and f"service:{GATEWAY_SERVICE}" not in passing:
        return "its gateway does not listen"
    return ""
