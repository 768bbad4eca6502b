"""`snapshot restore`."""

import sys
from pathlib import Path
from typing import BinaryIO, NamedTuple

from proconsul.cli.command import API_FLAGS, columnize, command, connect, out
from proconsul.cli.snapshot.keys import DECRYPT_FLAG
from proconsul.cli.snapshot.sources import STORE_FLAGS, file_argument, open_snapshot
from proconsul.client import ApiError, Client, calls
from proconsul.compat.releases import BASELINE_VERSION
from proconsul.config.goflags import Parsed, bool_flag, string_flag
from proconsul.domain.errors import AccessChoiceError
from proconsul.domain.operator.restore import KEEP, RESTORE
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.printable import printable
lazy from proconsul.client.models import RestoreReport
lazy from proconsul.domain.operator.scheduled_snapshots import parse_name

_CHOICES = (
    f"    -access={KEEP}      keeps the present ACLs, intentions and config entries, and restores the rest\n"
    f"    -access={RESTORE}   restores everything, including this access"
)


class _Overrides(NamedTuple):
    """The flags that lift the leader's refusals, in a dry run as in a restore."""

    force: bool
    foreign: bool


@command(
    string_flag(
        "access",
        "keep or restore. keep keeps the present ACLs, intentions and config entries, and restores the"
        " rest. restore restores everything. Without a terminal, one is needed if the snapshot would give"
        " back access.",
    ),
    bool_flag(
        "dry-run",
        "Check the snapshot, list how its ACLs, intentions and config entries differ, and change nothing.",
    ),
    bool_flag(
        "force",
        "Restore it even if it is named after another datacenter, or uses features that proconsul lacks.",
    ),
    bool_flag(
        "foreign",
        "Restore it even if it is of another cluster or datacenter. A datacenter without keys,"
        " intentions and hand-made ACLs does not need this. Without -access=keep, another cluster's"
        " tokens replace yours without a question, and the one in tokens/management stops working.",
    ),
    DECRYPT_FLAG,
    *STORE_FLAGS,
    *API_FLAGS,
    usage="[options] FILE",
)
def restore(parsed: Parsed) -> None:
    """Replaces the state of all servers by a saved one. All servers should be up while
    it runs. With ACLs it needs a token that may do everything.

    If the snapshot would give back access, such as a deleted token or intention, the
    command lists that, and changes nothing until you have chosen. The present tokens
    from logins always stay.

    $ proconsul snapshot restore backup.snap
    $ proconsul snapshot restore -decrypt-with operator.key backup.snap.age

    To get keys and services back, and leave access as it is now:

    $ proconsul snapshot restore -access=keep backup.snap

    FILE may also be s3://BUCKET/KEY, as `proconsul snapshot list` prints it.
    """
    access = parsed["access"]
    if "access" in parsed.given and access not in (KEEP, RESTORE):
        raise CommandError(f"-access must be {KEEP} or {RESTORE}")
    client = connect(parsed)
    overrides = _Overrides(force=parsed["force"], foreign=parsed["foreign"])
    if not (overrides.force or overrides.foreign):
        _check_datacenter(file_argument(parsed), client)
    with open_snapshot(parsed) as file:
        if parsed["dry-run"]:
            _print_dry_run(_dry_run(client, file, overrides), access)
            return
        if access == KEEP:
            # An agent that knows no dry run would also ignore the choice, and restore everything.
            _dry_run(client, file, overrides)
        try:
            report = _send(client, file, access, overrides)
        except _ChoiceNeededError:
            access = _choose(_dry_run(client, file, overrides))
            report = _send(client, file, access, overrides)
    _print_result(report, access)


class _ChoiceNeededError(Exception):
    """The leader has refused the restore, because it would give back access."""


def _check_datacenter(path: Path, client: Client) -> None:
    """Refuses a scheduled snapshot of another datacenter, which is easily picked from a shared bucket.

    The leader would accept it in an empty datacenter, which is where a recovery begins.
    """
    if name := parse_name(path.name):
        with error_prefix("Error finding the agent's datacenter (-datacenter names it)"):
            target = client.settings.datacenter or client.agent.info().config.datacenter
        if target != name.datacenter:
            raise CommandError(
                f"This snapshot is of {name.datacenter}, and would replace the data of {target}. "
                "Choose another one, or add -foreign"
            )


def _send(
    client: Client, file: BinaryIO, access: str, overrides: _Overrides
) -> RestoreReport | None:
    """Restores the snapshot. Returns None if the agent is Consul, which makes no report."""
    file.seek(0)
    with error_prefix("Error restoring snapshot"):
        try:
            call = calls.snapshot.restore(
                file, access=access or None, force=overrides.force, foreign=overrides.foreign
            )
            response = client.send(call)
        except AccessChoiceError as error:
            if isinstance(error, ApiError) and error.status == 409:
                raise _ChoiceNeededError from None
            raise  # the agent cannot pass a choice on
    return response.result() if response.body else None


def _dry_run(client: Client, file: BinaryIO, overrides: _Overrides) -> RestoreReport:
    file.seek(0)
    with error_prefix("Error checking snapshot"):
        try:
            return client.snapshot.dry_run(file, force=overrides.force, foreign=overrides.foreign)
        except ApiError as error:
            if error.status == 404 or "unrecognized snapshot op" in error.body:
                raise CommandError(
                    "Nothing was restored. -dry-run and -access=keep need an agent and a leader that"
                    f" run proconsul {BASELINE_VERSION} or later"
                ) from None
            raise


def _choose(report: RestoreReport) -> str:
    """Lists the differences, and returns the operator's choice. Raises `CommandError` without one."""
    _print_differences(report)
    if not sys.stdin.isatty():
        raise CommandError(
            "Nothing was restored, because the snapshot would give back access. Repeat the command with"
            f" one of:\n{_CHOICES}"
        )
    out(f"This would give back access. Choose:\n{_CHOICES.replace('-access=', '')}")
    out(f"Type {KEEP} or {RESTORE}. Anything else changes nothing.")
    if (answer := sys.stdin.readline().strip().lower()) not in (KEEP, RESTORE):
        raise CommandError("Nothing was restored")
    return answer


def _print_differences(report: RestoreReport, *, only_access: bool = False) -> None:
    rows = [
        (
            "yes" if row.gives_access else "no",
            *map(printable, (row.change, row.kind, row.name, row.details)),
        )
        for row in report.differences
        if row.gives_access or not only_access
    ]
    out(columnize([("Gives access", "Change", "Kind", "Name", "Details"), *rows]) + "\n")


def _gives_access(report: RestoreReport) -> bool:
    return any(row.gives_access for row in report.differences or ())


def _print_dry_run(report: RestoreReport, access: str) -> None:
    for feature in report.lost_features or ():
        out(f"Warning: this would lose its effect: {printable(feature)}")
    if report.differences:
        _print_differences(report)
    if access == KEEP:
        outlook = "would keep the present ACLs, intentions and config entries, and restore the rest"
    elif not report.compared:
        outlook = "would replace everything, including all ACLs, by the state of another cluster"
    elif not _gives_access(report):
        outlook = "would restore everything, and give back no access"
    elif access:
        outlook = "would restore everything, and give back this access"
    else:
        outlook = f"would need a choice:\n{_CHOICES}"
    out(f"Nothing was changed. Without -dry-run, the command {outlook}")


def _print_result(report: RestoreReport | None, access: str) -> None:
    out("Restored snapshot")
    if report is None:
        return
    for feature in report.lost_features or ():
        out(f"Warning: this has lost its effect: {printable(feature)}")
    if access == KEEP:
        out("The present ACLs, intentions and config entries were kept.")
    elif not report.compared:
        out("Its ACLs and intentions are in force. They were not compared with the former ones.")
        out("If it is of another cluster, your tokens no longer work: use those of that cluster.")
    elif _gives_access(report):
        out("\nThese changes have given back access:\n")
        _print_differences(report, only_access=True)
