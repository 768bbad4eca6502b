"""`config export`, `config diff` and `config apply`: a directory of config entries (ADR 85)."""

from __future__ import annotations

import re
from pathlib import Path
from typing import TYPE_CHECKING, Any

from proconsul.cli.command import (
    CLIENT_FLAGS,
    JSON_FLAG,
    command,
    confirms,
    connect,
    err,
    out,
    out_result,
)
from proconsul.cli.mesh.config_entries import warn_of_open_paths
from proconsul.cli.mesh.disconnect import losing_sources, note_spared_pairs
from proconsul.cli.mesh.primary import in_primary
from proconsul.client import ApiError, Client
from proconsul.config.goflags import Parsed, bool_flag, string_flag
from proconsul.util.command_errors import CommandError, file_errors
from proconsul.util.listing import some_names
from proconsul.util.printable import printable

if TYPE_CHECKING:
    from proconsul.gitops.changes import PlannedChange, Versions
    from proconsul.gitops.directory import EntryDirectory
    from proconsul.gitops.planner import ApplyPlan
    from proconsul.gitops.primary import PrimaryEntries

_COMMON = (
    string_flag(
        "owner",
        "The name under which entries are managed. Each directory needs its own.",
        "default",
    ),
    JSON_FLAG,
    *CLIENT_FLAGS,
)
_PRUNE = bool_flag("prune", "Delete the entries that the directory manages, but no longer has.")
_USAGE = "[options] DIRECTORY"


@command(
    bool_flag("all", "Include the entries that other commands or directories manage."),
    bool_flag("private-keys", "Include private keys, in files that only you can read."),
    bool_flag("force", "Also replace or remove files with changes that were never applied."),
    *_COMMON,
    usage=_USAGE,
)
def export(parsed: Parsed) -> None:
    """Writes the primary's config entries and intentions to a directory, one file
    for each. It also updates an earlier export.

    $ proconsul config export policy
    """
    from proconsul.gitops.directory import export as export_to

    directory, _, stored = _read(parsed, creates=True)
    result = export_to(
        directory,
        stored,
        takes_all=parsed["all"],
        with_keys=parsed["private-keys"],
        forces=parsed["force"],
    )
    for verb, paths in (("Wrote", result.written), ("Removed", result.removed)):
        for path in paths:
            out(f"==> {verb} {path}")
    for manager, titles in result.left_out.items():
        out(f"==> Left out, as managed by {manager}: {some_names(titles)}")
    document = {
        "Written": list(map(str, result.written)),
        "Removed": list(map(str, result.removed)),
        "LeftOut": result.left_out,
    }
    out_result(parsed, document, f"==> Entries in {directory.root}: {len(result.exported)}")


@command(_PRUNE, *_COMMON, usage=_USAGE, failed=2)
def diff(parsed: Parsed) -> int:
    """Shows what `config apply` would change, in the order of its writes. The exit
    status is 0 if the primary equals the directory, 1 if it differs, and 2 after
    an error, such as an invalid entry.

    $ proconsul config diff -prune policy
    """
    directory, primary, stored = _read(parsed)
    changes = _compare(parsed, directory, stored, forces=False)
    plan = _plan(directory, primary, stored, changes)
    for change in plan.changes:
        _announce(change)
        if change.conflict:
            out(f"It {change.conflict}, so this needs -force.")
        for line in change.difference():
            out(line)
    count = sum(change.verb != "adopt" for change in plan.changes)
    summary = f"==> Entries that differ: {count}" if count else "==> No differences"
    out_result(parsed, _document(plan), summary)
    return 1 if count else 0


@command(
    _PRUNE,
    bool_flag(
        "yes", "With -prune, accept a directory that is empty, or seems to be the wrong one."
    ),
    bool_flag("force", "Also replace or delete entries that were written in another way."),
    *_COMMON,
    usage=_USAGE,
)
def apply(parsed: Parsed) -> None:
    """Writes the config entries of all HCL and JSON files below a directory to the
    primary. It validates all of them first. No intermediate state allows a call
    that both the old and the new entries deny. After an interruption, repeat it.

    $ proconsul config apply -prune policy
    """
    from proconsul.gitops.planner import apply_plan

    directory, primary, stored = _read(parsed)
    changes = _compare(parsed, directory, stored, forces=parsed["force"])
    conflicts = [f"  The {row.subject.title} {row.conflict}" for row in changes if row.conflict]
    if conflicts and not parsed["force"]:
        raise CommandError(
            "\n".join(["Nothing was changed, because this would undo other changes:", *conflicts])
            + "\n`proconsul config diff` shows them. Copy them into the files, or add -force"
        )
    plan = _plan(directory, primary, stored, changes)
    if parsed["prune"] and changes and not parsed["yes"]:
        _confirm_pruning(directory, stored, len(changes))
    apply_plan(plan, primary, _announce)
    _advise(primary.client, plan.changes)
    summary = f"==> Changes applied: {len(changes)}" if changes else "==> Nothing to change"
    out_result(parsed, _document(plan), summary)


def _read(
    parsed: Parsed, *, creates: bool = False
) -> tuple[EntryDirectory, PrimaryEntries, Versions]:
    from proconsul.gitops.directory import load
    from proconsul.gitops.primary import PrimaryEntries

    if len(parsed.args) != 1 or not parsed.args[0]:
        raise CommandError("Name exactly one directory")
    if not re.fullmatch(r"[\w.-]{1,64}", parsed["owner"]):
        raise CommandError("-owner must have 1 to 64 letters, digits, dots, dashes or underscores")
    root = Path(parsed.args[0])
    primary = PrimaryEntries(_in_primary(connect(parsed)))
    stored = primary.read_all()
    if creates:
        with file_errors("Cannot create the directory", str(root)):
            root.mkdir(parents=True, exist_ok=True)
    directory = load(root, parsed["owner"], is_default_owner="owner" not in parsed.given)
    if names := [
        str(path) for key, path in directory.paths.items() if key[0] in primary.unknown_kinds
    ]:
        raise CommandError(
            f"The agent or the primary's servers lack the kind of {some_names(names)}: upgrade them"
        )
    if names := list(map(str, directory.unread)):
        err(f"Warning: Entries must be in HCL or JSON, so these were not read: {some_names(names)}")
    return directory, primary, stored


def _in_primary(client: Client) -> Client:
    """The servers know the primary even if the agent does not. Only those of proconsul say so."""
    try:
        return client.using(datacenter=client.federation.primary().primary)
    except ApiError:
        return in_primary(client)


def _compare(
    parsed: Parsed, directory: EntryDirectory, stored: Versions, *, forces: bool
) -> list[PlannedChange]:
    """Returns the changes, and mentions the entries without a file that stay."""
    from proconsul.gitops.changes import compare

    ownership = directory.ownership
    prunes = parsed["prune"]
    absent = [row for key, row in stored.items() if key not in directory.versions]
    staying = [
        row.title
        for row in absent
        if not ownership.other_manager(row) and ownership.manages(row) != prunes
    ]
    if staying:
        reason = "the directory does not manage them" if prunes else "only -prune deletes them"
        err(f"Note: These entries have no file, and {reason}: {some_names(staying)}")
    return list(compare(directory.versions, stored, ownership, prunes=prunes, forces=forces))


def _plan(
    directory: EntryDirectory,
    primary: PrimaryEntries,
    stored: Versions,
    changes: list[PlannedChange],
) -> ApplyPlan:
    from proconsul.gitops.planner import make_plan

    plan = make_plan(directory, stored, changes, primary.default_policies())
    for calls in plan.order.outages:
        err(f"Warning: Some calls {calls} will fail between two of the writes")
    return plan


def _confirm_pruning(directory: EntryDirectory, stored: Versions, count: int) -> None:
    root = directory.root
    if not directory.versions:
        effect = f"{root} has no entries, so -prune would delete all {count} that it manages"
    elif other := directory.ownership.other_folder(directory.versions, stored):
        effect = (
            f"-prune would delete entries from the directory {printable(other)}, because {root} has"
            " no -owner of its own"
        )
    else:
        return
    if not confirms(f"{effect}.\nDelete them?"):
        raise CommandError(f"{effect}. If you want that, add -yes")


def _announce(change: PlannedChange, warning: str | None = None) -> None:
    out(f"==> {change.verb.capitalize()} the {change.subject.title}")
    if warning:
        err(f"Warning: {warning}")


def _advise(client: Client, changes: list[PlannedChange]) -> None:
    """Prints what `config write` would, for all changes together."""
    pairs = []
    routes = []
    for change in changes:
        entry = change.subject.entry
        if entry.KIND == "service-intentions":
            old, new = (side.public if side else {} for side in (change.stored, change.wanted))
            pairs += [(source, entry.name) for source in losing_sources(old, new)]
        elif entry.KIND in ("http-route", "route-policy"):
            routes.append(entry.name)
    note_spared_pairs(pairs)
    if routes:
        warn_of_open_paths(client, routes)


def _document(plan: ApplyPlan) -> dict[str, Any]:
    changes = [
        {
            "Action": change.verb,
            "Kind": change.subject.entry.KIND,
            "Name": change.subject.entry.name,
            "NeedsForce": bool(change.conflict),
            "Old": change.stored.public if change.stored else None,
            "New": change.wanted.public if change.wanted else None,
        }
        for change in plan.changes
    ]
    return {"Changes": changes, "Outages": plan.order.outages}
