"""Waits until a machine that `setup` has started works."""

from __future__ import annotations

import time

from proconsul.client import ApiError, Client, ConnectionSettings
from proconsul.domain.catalog.types import PASSING, SERF_CHECK_ID
from proconsul.domain.enrolment.machines import GATEWAY_SERVICE
from proconsul.host import sockets, texts, units
from proconsul.host.progress import Progress
from proconsul.host.setup.spec import MachineSpec
from proconsul.settings.agent import AgentConfig
from proconsul.util.command_errors import CommandError

POLL_S = 0.2


def wait_until_ready(
    spec: MachineSpec, config: AgentConfig, wait_s: float, report: Progress
) -> bool:
    """Returns True once the servers know the machine's tokens. Raises `CommandError` after `wait_s`."""
    names = [texts.AGENT_UNIT, *([texts.GATEWAY_UNIT] if spec.wan_address else [])]
    deadline = time.monotonic() + wait_s
    while problem := _problem(spec, config):
        if time.monotonic() >= deadline:
            raise CommandError(
                f"{config.node_name} is set up and keeps trying, but is not ready after {wait_s:g} s:"
                f" {problem}\nSee `journalctl -u {' -u '.join(names)}`, and check that the ports 8300 to"
                " 8302 are open within the datacenter. Repeat this command to check again"
            )
        time.sleep(POLL_S)
    report(f"==> {config.node_name} is ready")
    return True


def _problem(spec: MachineSpec, config: AgentConfig) -> str:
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
    if spec.wan_address and f"service:{GATEWAY_SERVICE}" not in passing:
        return "its gateway does not listen"
    if spec.wan_address and units.state(texts.GATEWAY_UNIT) == "activating":
        return "its gateway is still starting"
    return ""
