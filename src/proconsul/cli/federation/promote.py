"""`federation promote` and `federation conflicts`: change the primary, and show what a forced change cost."""

from __future__ import annotations

import json
import time
from typing import TYPE_CHECKING, Any

from proconsul.cli.command import CLIENT_FLAGS, Command, columnize, connect, out
from proconsul.cli.errors import CommandError, UsageError, error_prefix
from proconsul.cli.reports import only_argument, printable
from proconsul.config.goflags import Flag, Parsed, bool_flag

if TYPE_CHECKING:
    from proconsul.cli.client import Client

_PATH = "/v1/operator/federation"
FOLLOW_S = 90.0
POLL_S = 0.2
_SECTIONS = {"MayBeMissing": "May be missing", "Warnings": "Warnings", "Refusals": "Refused"}


def _promote(parsed: Parsed) -> int:
    target = only_argument(PROMOTE, parsed, "datacenter")
    client, force = connect(parsed), parsed["force"]
    path, query = f"{_PATH}/promote/{target}", {"force": str(force).lower()}
    hint = "" if force else " (if the primary is lost, use -force)"
    with error_prefix(f"Error planning the promotion of {target}{hint}"):
        plan = client.get(path, query)
    if not plan["Epoch"] and not plan["Refusals"]:
        out(f"{target} is the primary already.")
        return 0
    out(f"{'Forced' if force else 'Planned'} promotion: {plan['Primary']} -> {plan['Target']}")
    for key, title in _SECTIONS.items():
        if plan[key]:
            out("\n  - ".join([f"{title}:", *plan[key]]))
    if plan["Refusals"] or parsed["dry-run"]:
        out("Nothing was changed.")
        return 1 if plan["Refusals"] else 0
    with error_prefix(f"Error promoting {target} (it is safe to repeat the command)"):
        plan = json.loads(client.put(path, query=query))
    if not force:
        _wait(client, plan["Primary"], plan)
    out(f"{plan['Target']} is the primary (epoch {_wait(client, plan['Target'], plan)}).")
    if force:
        out(
            "Other datacenters save what it lacks. Run `proconsul federation conflicts` in each of them."
        )
    return 0


def _wait(client: Client, datacenter: str, plan: dict[str, Any]) -> int:
    """Returns the epoch once `datacenter` has the target as its primary. It outlasts elections."""
    deadline, reason = time.monotonic() + FOLLOW_S, "it is still in the previous epoch"
    while time.monotonic() < deadline:
        try:
            with error_prefix("the last request failed"):
                status = client.get(f"{_PATH}/primary", {"dc": datacenter})
        except CommandError as error:
            reason = str(error)
        else:
            if status["Epoch"] >= plan["Epoch"]:
                if status["Primary"] != plan["Target"]:
                    raise CommandError(
                        f"A competing promotion won: {status['Primary']} is the primary."
                    )
                return int(status["Epoch"])
            if failure := (status["Handover"] or {}).get("Error"):
                raise CommandError(f"{status['Primary']} remains the primary, because {failure}")
        time.sleep(POLL_S)
    raise CommandError(
        f"{datacenter} did not confirm the promotion: {reason}\n"
        "Check `proconsul federation status`. It is safe to repeat the command."
    )


def _conflicts(parsed: Parsed) -> int:
    if parsed.args:
        raise UsageError("This command takes no arguments. Name a datacenter with -datacenter.")
    client = connect(parsed)
    with error_prefix("Error reading the conflicts"):
        rows = client.get(f"{_PATH}/conflicts")
    if parsed["json"]:
        out(json.dumps(rows, indent=4))
    elif rows:
        out(columnize([["Epoch", "Kind", "Difference", "Name"], *map(_line, rows)]))
    else:
        out("This datacenter has saved no conflicts.")
    if parsed["discard"] and rows:
        with error_prefix("Error discarding the conflicts"):
            client.delete(f"{_PATH}/conflicts")
    return 0


def _line(row: dict[str, Any]) -> list[str]:
    difference = row["Difference"] + (" (superseded)" if row["Superseded"] else "")
    return [str(row["Epoch"]), row["Kind"], difference, printable(row["Name"])]


PROMOTE = Command(
    usage="""
Usage: proconsul federation promote [options] DATACENTER

  Makes a datacenter the primary, which owns ACLs, intentions, config entries and the CAs.
  No file is edited and no agent is restarted. The current primary holds such writes back
  until the new one has everything. It needs operator = "write" and acl = "write".

      $ proconsul federation promote -dry-run dc2
      $ proconsul federation promote dc2

  If the primary is lost, force the promotion. Changes that were not copied yet are then
  missing. If the former primary returns, it saves them and becomes a secondary.

      $ proconsul federation promote -force dc2""",
    run=_promote,
    flags=(
        bool_flag("force", "Promote without the current primary."),
        bool_flag("dry-run", "Check everything and print the plan, but change nothing."),
        *CLIENT_FLAGS,
    ),
)

CONFLICTS = Command(
    usage="""
Usage: proconsul federation conflicts [options]

  Lists the tokens, policies, roles, intentions and config entries in which a datacenter
  differed from a primary that was promoted by force. They were saved before replication
  replaced them. It needs operator = "write" and acl = "write".

      $ proconsul federation conflicts -datacenter dc1
      $ proconsul federation conflicts -json""",
    run=_conflicts,
    flags=(
        bool_flag("json", "Print the saved rows as JSON, including the secrets of tokens."),
        bool_flag("discard", "Delete the saved rows after printing them."),
        Flag("datacenter", "The datacenter to ask. The default is that of the agent."),
        *CLIENT_FLAGS,
    ),
)
