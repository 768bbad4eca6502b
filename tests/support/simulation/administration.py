"""What the administrator of a simulated site does and sees."""

import re
from types import SimpleNamespace
from typing import Any

from proconsul.enrolment.token_recovery import token_file
from proconsul.host.installed import Installed
from proconsul.host.setup.readiness import wait_until_ready
from proconsul.util.command_errors import CommandError
from proconsul.util.defaults import AGENT_CERT_FILE
from tests.support.simulation.commands import run_blocking
from tests.support.simulation.machine import Machine


def administrator(server: Machine) -> str:
    return (server.config / "tokens/management").read_text().strip()


def secrets_of(*machines: Machine) -> list[str]:
    return [secret for each in machines for secret in token_file.read(each.data).secrets.values()]


def certificates_of(*machines: Machine) -> set[str]:
    return {(machine.data / AGENT_CERT_FILE).read_text() for machine in machines}


def accepts(machine: Machine, secret: str) -> bool:
    return bool(machine.http("GET", "/v1/acl/token/self", token=secret))


def join_locally(server: Machine, name: str, role: str, options: str = "") -> Machine:
    """Adds a machine with an invitation of the local administrator."""
    command = f"federation invite -role {role} {options} {server.datacenter}"
    output = server.run(command, token=administrator(server))
    machine = server.federation.machine(server.datacenter, name, role)
    server.federation.join(machine, re.findall(r"proconsul1_\S+", output)[0])
    return machine


def states_at(server: Machine) -> dict[str, str]:
    return {row["Node"]: row["State"] for row in server.get("/v1/operator/machines")["Machines"]}


def verdict_of_setup(machine: Machine, wan_host: str) -> str:
    """Returns what `setup` prints after it has started the units, for which there is no systemd here."""
    lines: list[str] = []

    def wait() -> None:
        installed = Installed.load(machine.directory)
        spec: Any = SimpleNamespace(
            directory=machine.directory, stamp=installed.stamp, wan_address=(wan_host, 8443)
        )
        try:
            wait_until_ready(spec, installed.config, 25, lines.append)
        except CommandError as error:
            lines.append(str(error))

    machine.wait(run_blocking(wait))
    return "\n".join(lines)
