"""`federation remove`: forgets a datacenter everywhere, and revokes its access."""

from __future__ import annotations

import json
import textwrap
from collections.abc import Iterator
from typing import Any

from proconsul.cli.command import CLIENT_FLAGS, Command, connect, out
from proconsul.cli.errors import UsageError, error_prefix
from proconsul.cli.reports import LINE_CHARS, findings, only_argument, printable, table
from proconsul.config.goflags import Parsed, bool_flag


def _remove(parsed: Parsed) -> int:
    target = only_argument(COMMAND, parsed, "datacenter")
    if parsed["undo"] and parsed["dry-run"]:
        raise UsageError("-undo has no dry run: give only one of them")
    client, path = connect(parsed), f"/v1/operator/federation/remove/{target}"
    if parsed["undo"]:
        with error_prefix(f"Error admitting {target}"):
            report = json.loads(client.delete(path))
        sections = [f"{target} may join the federation again.", *_unconfirmed(report)]
    else:
        with error_prefix(f"Error removing {target}"):
            report = client.get(path) if parsed["dry-run"] else json.loads(client.put(path))
        sections = [*_sections(target, report, is_done=not parsed["dry-run"])]
    out(json.dumps(report, indent=4) if parsed["json"] else "\n\n".join(sections))
    return 0


def _sections(target: str, report: dict[str, Any], *, is_done: bool) -> Iterator[str]:
    yield (
        f"{'Removed' if is_done else 'This would remove'} {target} from the federation.\n"
        f"  Servers:             {printable(', '.join(report['Servers'])) or 'none'}\n"
        f"  Gateways:            {report['Gateways']}\n"
        f"  Tokens of machines:  {len(report['Tokens'])}\n"
        f"  Open invitations:    {report['Invitations']}\n"
        "To shut out its services, sidecars and terminating gateways close all inbound connections once."
    )
    yield from _unconfirmed(report)
    head = ["Kind", "Name", "Field", "Datacenter"]
    for rows in table(
        head, ([row[key] or "(all)" for key in head] for row in report["References"])
    ):
        yield f"These still refer to {target}. Change or delete them:\n{rows}"
    if report["Gaps"]:
        yield "\n".join(["The search for references is incomplete:", *findings(report["Gaps"])])
    elif not report["References"]:
        yield f"No reference to {target} was found."
    lines = [f"Erase the machines of {target}. If you cannot trust that, they keep:"]
    for number, exposure in enumerate(report["Exposures"], 1):
        text = f"{number}. {exposure['Description']}"
        lines.append(textwrap.fill(text, LINE_CHARS, subsequent_indent="   "))
        lines += (f"     $ {command}" for command in exposure["Commands"])
    yield "\n".join(lines)
    if not is_done:
        yield "Nothing was changed."


def _unconfirmed(report: dict[str, Any]) -> Iterator[str]:
    if names := printable(", ".join(report["Unconfirmed"])):
        yield (
            f"NOT CONFIRMED by {names}.\n"
            "They follow when they can be reached. Repeat this command to check that."
        )


COMMAND: Command = Command(
    usage="""
Usage: proconsul federation remove [options] DATACENTER

  Makes all other datacenters forget one, whether it is dead or still running. Its
  certificates and services are refused, and its invitations and the tokens of its enrolled
  machines are revoked. The report lists the settings that still name it, and the secrets
  that it still knows. It needs operator = "write" and acl = "write", and may be repeated.

      $ proconsul federation remove -dry-run dc3
      $ proconsul federation remove dc3""",
    run=_remove,
    flags=(
        bool_flag("dry-run", "Print the report, and change nothing."),
        bool_flag(
            "undo", "Admit the name again. With a managed CA, use `federation invite` instead."
        ),
        bool_flag("json", "Print the report as JSON."),
        *CLIENT_FLAGS,
    ),
)
