"""Parses the machines of `setup -server`, and prints what to do with their files."""

import ipaddress
import re
from collections.abc import Sequence
from pathlib import Path

from proconsul.cli.command import out, out_result
from proconsul.config.goflags import Parsed
from proconsul.host import system as host
from proconsul.host import texts
from proconsul.host.changes.executor import Executor
from proconsul.host.setup.own_ca import OwnCaSpec, write_files
from proconsul.host.texts import AgentMachine
from proconsul.util.command_errors import CommandError

_LABEL = re.compile(r"[A-Za-z0-9]([A-Za-z0-9-]{0,61}[A-Za-z0-9])?")
_THIS_MACHINE = "{{ GetPrivateIP }}"


def run(parsed: Parsed, executor: Executor) -> None:
    """Writes the files for other machines. Raises `CommandError`, `OSError`."""
    machines = _machines(parsed["server"], parsed["client"])
    directory = Path(parsed["output"] or parsed["datacenter"])
    write_files(OwnCaSpec(parsed["datacenter"], machines, directory, parsed["force"]), executor)
    if not executor.is_dry_run:
        out(
            f"\nCopy what each machine's directory in {directory}/ holds to {texts.CONFIG_DIRECTORY} there.\n"
            "Keep the keys and tokens beside these directories secret: they give access to the whole"
            " datacenter."
        )
    document: dict[str, object] = {
        "DryRun": executor.is_dry_run,
        "Datacenter": parsed["datacenter"],
        "Directory": str(directory),
        "Nodes": [machine.name for machine in machines],
    }
    out_result(parsed, document | ({"Steps": executor.steps} if executor.is_dry_run else {}))


def _machines(servers: Sequence[str], clients: Sequence[str]) -> list[AgentMachine]:
    if not servers:
        if clients:
            raise CommandError("-client needs the servers, too: give -server NAME=ADDRESS for each")
        return [AgentMachine(host.default_name(), _THIS_MACHINE, is_server=True)]
    machines = [_machine(text, is_server=True) for text in servers]
    machines += [_machine(text, is_server=False) for text in clients]
    for what in ("name", "address"):
        values = [getattr(machine, what) for machine in machines]
        twice = next((value for value in values if values.count(value) > 1), None)
        if twice:
            raise CommandError(f"Two machines have the {what} {twice}")
    return machines


def _machine(text: str, *, is_server: bool) -> AgentMachine:
    name, _, address = text.partition("=")
    flag = "-server" if is_server else "-client"
    if not _LABEL.fullmatch(name):
        raise CommandError(
            f'{flag} "{text}": the name may have letters, digits and - only, as in s1=10.0.0.1'
        )
    try:
        return AgentMachine(name, str(ipaddress.ip_address(address)), is_server)
    except ValueError:
        raise CommandError(f'{flag} "{text}" lacks an IP address, as in s1=10.0.0.1') from None
