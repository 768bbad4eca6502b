"""`federation promote` and `federation conflicts`: change the primary, and show what a forced change cost."""

import time

from proconsul.cli.command import (
    CLIENT_FLAGS,
    JSON_FLAG,
    command,
    connect,
    out,
    out_result,
    wants_json,
)
from proconsul.cli.reports import only_argument, table
from proconsul.client import models
from proconsul.client.model import to_json
from proconsul.config.goflags import Flag, Parsed, bool_flag
from proconsul.util.command_errors import CommandError, UsageError, error_prefix
from proconsul.util.printable import printable
lazy from proconsul.client import Client

FOLLOW_S = 90.0
POLL_S = 0.2


@command(
    JSON_FLAG,
    bool_flag("force", "Promote without the current primary."),
    bool_flag("dry-run", "Check everything and print the plan, but change nothing."),
    *CLIENT_FLAGS,
    usage="[options] DATACENTER",
)
def promote(parsed: Parsed) -> int:
    """Makes a datacenter the primary, which owns ACLs, intentions, config entries and the CAs.
    No file is edited and no agent is restarted. The current primary holds such writes back
    until the new one has everything. It needs operator = "write" and acl = "write".

    $ proconsul federation promote -dry-run dc2
    $ proconsul federation promote dc2

    If the primary is lost, force the promotion. Changes that were not copied yet are then
    missing. If the former primary returns, it becomes a secondary. Its deletions of tokens and
    of allowing intentions are repeated, and its other changes become conflicts.

    $ proconsul federation promote -force dc2
    """
    target = only_argument(parsed, "datacenter")
    client = connect(parsed)
    force = parsed["force"]
    hint = "" if force else " (if the primary is lost, use -force)"
    with error_prefix(f"Error planning the promotion of {target}{hint}"):
        plan = client.federation.plan_promotion(target, force=force)
    if not plan.epoch and not plan.refusals:
        out_result(parsed, plan.raw, f"{target} is the primary already.")
        return 0
    out(f"{'Forced' if force else 'Planned'} promotion: {plan.primary} -> {plan.target}")
    titles = "May be missing", "Warnings", "Refused"
    for title, lines in zip(
        titles, (plan.may_be_missing, plan.warnings, plan.refusals), strict=True
    ):
        if lines:
            out("\n  - ".join([f"{title}:", *lines]))
    if plan.refusals or parsed["dry-run"]:
        out_result(parsed, plan.raw, "Nothing was changed.")
        return 1 if plan.refusals else 0
    with error_prefix(f"Error promoting {target} (it is safe to repeat the command)"):
        plan = client.federation.promote(target, force=force)
    if not force:
        _wait(client, plan.primary, plan)
    epoch = _wait(client, plan.target, plan)
    out_result(parsed, plan.raw, f"{plan.target} is the primary (epoch {epoch}).")
    if force:
        out(
            "If another datacenter has changes that it lacks, `proconsul federation status` will fail"
            " until you have reviewed them."
        )
    return 0


def _wait(client: Client, datacenter: str, plan: models.PromotionPlan) -> int:
    """Returns the epoch once `datacenter` has the target as its primary. It outlasts elections."""
    deadline = time.monotonic() + FOLLOW_S
    reason = "it is still in the previous epoch"
    while time.monotonic() < deadline:
        try:
            with error_prefix("the last request failed"):
                status = client.federation.primary(dc=datacenter)
        except CommandError as error:
            reason = str(error)
        else:
            if status.epoch >= plan.epoch:
                if status.primary != plan.target:
                    raise CommandError(
                        f"A competing promotion won: {status.primary} is the primary."
                    )
                return status.epoch
            if status.handover and (failure := status.handover.error):
                raise CommandError(f"{status.primary} remains the primary, because {failure}")
        time.sleep(POLL_S)
    raise CommandError(
        f"{datacenter} did not confirm the promotion: {reason}\n"
        "Check `proconsul federation status`. It is safe to repeat the command."
    )


@command(
    JSON_FLAG,
    bool_flag("discard", "End the review: delete the saved rows after printing them."),
    Flag("datacenter", "The datacenter to ask. The default is that of the agent."),
    *CLIENT_FLAGS,
)
def conflicts(parsed: Parsed) -> None:
    """Lists the ACLs, intentions, config entries and deleted shared keys in which a datacenter
    differed from a primary that was promoted by force. They were saved before replication
    replaced them, and `federation status` fails until you discard them. The JSON has the
    whole rows, with the secrets of tokens. It needs operator = "write" and acl = "write".

    $ proconsul federation conflicts -datacenter dc1
    $ proconsul federation conflicts -datacenter dc1 -format json
    $ proconsul federation conflicts -datacenter dc1 -discard
    """
    if parsed.args:
        raise UsageError("This command takes no arguments. Name a datacenter with -datacenter.")
    client = connect(parsed)
    with error_prefix("Error reading the conflicts"):
        rows = client.federation.conflicts()
    listed = "".join(table(["Epoch", "Kind", "Difference", "Name"], map(_line, rows)))
    none = f"{parsed['datacenter'] or 'This datacenter'} has saved no conflicts."
    if not parsed["datacenter"]:
        none += " Each one has its own list, so name the former primary with -datacenter."
    out_result(parsed, to_json(rows), listed or none)
    if parsed["discard"] and rows:
        with error_prefix("Error discarding the conflicts"):
            client.federation.discard_conflicts()
        if not wants_json(parsed):
            out(f"==> Conflicts discarded: {len(rows)}")


def _line(row: models.SavedConflict) -> list[str]:
    difference = row.difference + (" (superseded)" if row.superseded else "")
    return [str(row.epoch), row.kind, difference, printable(row.name)]
