"""`status`: one screen about this machine. A part that cannot be checked counts as a problem."""

from __future__ import annotations

import json
import textwrap
from dataclasses import asdict

from proconsul.cli.command import FORMAT_FLAG, columnize, command, out, wants_json
from proconsul.cli.machine.support import DIR_FLAG, directory_of, machine_errors
from proconsul.cli.reports import LINE_CHARS
from proconsul.config.goflags import Parsed
from proconsul.host.installed import Installed
from proconsul.host.status.inspection import Finding, Inspection
from proconsul.host.texts import AGENT_FILE, SECRETS_FILE, SOCKETS_FILE
from proconsul.util.command_errors import UsageError, error_prefix
from proconsul.util.errors import ConfigError
from proconsul.util.printable import printable


@command(FORMAT_FLAG, DIR_FLAG, failed=2)
def show(parsed: Parsed) -> int:
    """Shows this machine's roles, leader, certificate, services, sidecars, links and last
    snapshot, and the next step for anything that is wrong. Run it as root. It needs no
    token, and also works while the agent is down. The exit status is 1 if something is
    wrong, and 2 if the machine's files cannot be read.

    $ proconsul status
    """
    if parsed.args:
        raise UsageError("This command takes no arguments")
    as_json = wants_json(parsed)
    directory = directory_of(parsed)
    findings = []
    with machine_errors("Error reading this machine"):
        try:
            machine = Installed.load(directory)
        except ConfigError as error:
            with error_prefix(
                "The agent cannot start. If its address is gone, run `proconsul setup`", ConfigError
            ):
                machine = Installed.load(directory, AGENT_FILE, SECRETS_FILE, SOCKETS_FILE)
            findings.append(
                Finding(
                    "Configuration", "invalid", f"correct it, or the agent will not start: {error}"
                )
            )
        findings += Inspection(machine).findings()
    if as_json:
        out(
            json.dumps(
                [{key.title(): value for key, value in asdict(row).items()} for row in findings],
                indent=4,
            )
        )
    else:
        _print(findings)
    return int(any(row.remedy for row in findings))


def _print(findings: list[Finding]) -> None:
    out(
        columnize(
            [
                ["!" if row.remedy else " ", printable(row.subject), printable(row.state)]
                for row in findings
            ]
        )
    )
    subjects: dict[str, list[str]] = {}
    for row in findings:
        if row.remedy:
            subjects.setdefault(row.remedy, []).append(row.subject)
    out("\nWhat to do:" if subjects else "\nEverything works.")
    for number, (remedy, names) in enumerate(subjects.items(), 1):
        text = printable(f"{number}. {', '.join(names)}: {' '.join(remedy.split())}")
        out(
            textwrap.fill(
                text,
                LINE_CHARS,
                subsequent_indent="   ",
                break_on_hyphens=False,
                break_long_words=False,
            )
        )
