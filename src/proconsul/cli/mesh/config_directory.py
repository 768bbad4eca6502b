"""`config export`, `config diff` and `config apply`: a directory of config entries.

The docstring of `gitops` has the design.
"""

from proconsul.cli import arrival
from proconsul.cli.command import (
    CLIENT_FLAGS,
    JSON_FLAG,
    command,
    err,
    out,
    out_result,
)
from proconsul.cli.mesh.config_entries import replicated_kind
from proconsul.config.goflags import Parsed, bool_flag, string_flag
from proconsul.util.command_errors import CommandError
from proconsul.util.listing import some_names
from proconsul.util.printable import printable
lazy from proconsul.cli.mesh.directory.report import advise, announce, json_report, shown_changes
lazy from proconsul.cli.mesh.directory.sides import (
    compare_sides,
    pruning_of_copy,
    read_sides,
)
lazy from proconsul.cli.mesh.directory.transaction import (
    commit_changes,
    record_commit,
    review_changes,
    update_manifest,
)
lazy from proconsul.gitops.changes import PlannedChange
lazy from proconsul.gitops.export import export as export_to

_COMMON = (
    string_flag("owner", "The ID for a directory that has no file .directory yet."),
    JSON_FLAG,
    *CLIENT_FLAGS,
)
_PRUNE = bool_flag("prune", "Delete the entries that belong to the directory, but have no file.")
_TAKE_OVER = bool_flag(
    "take-over", "Move entries from other directories to this one, if it has files for them."
)
_USAGE = "[options] DIRECTORY"
_ATTEMPTS = 3
"""A new status of a gateway raises the index of its entry. That fails a transaction, but is no conflict."""
_NO_RECORDS = (
    "This agent or a server runs Consul, which does not record what a directory has applied"
)


@command(
    bool_flag(
        "complete",
        "Also export the entries that belong to no directory, and report later ones as drift.",
    ),
    bool_flag("all", "Also add the entries that other commands or directories manage."),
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
    _, directory, state, ownership, _ = read_sides(parsed, creates=True)
    is_new = not (directory.has_manifest or ownership.record.revision)
    is_complete = is_new or directory.manifest.complete or parsed["complete"] or parsed["all"]
    result = export_to(
        directory,
        state,
        ownership,
        is_complete=is_complete,
        takes_all=parsed["all"],
        with_keys=parsed["private-keys"],
        forces=parsed["force"],
    )
    for verb, paths in (("Wrote", result.written), ("Removed", result.removed)):
        for path in paths:
            out(f"==> {verb} {path}")
    for manager, titles in result.left_out.items():
        out(printable(f"==> Left out, as managed by {manager}: {some_names(titles)}"))
    if not is_complete:
        err(
            "Note: Only the entries of this directory were updated. -complete also exports those that"
            " belong to no directory"
        )
    document = {
        "Written": list(map(str, result.written)),
        "Removed": list(map(str, result.removed)),
        "LeftOut": result.left_out,
    }
    out_result(parsed, document, f"==> Entries in {directory.root}: {len(result.exported)}")


@command(_PRUNE, _TAKE_OVER, *_COMMON, usage=_USAGE, failed=2)
def diff(parsed: Parsed) -> int:
    """Shows what `config apply` would change, and what somebody else has changed.
    The exit status is 0 if there is nothing to show, 1 if there is, and 2 after an
    error, such as an invalid entry.

    $ proconsul config diff -prune policy
    """
    sides = read_sides(parsed)
    if sides.state.records is None:
        err(f"Warning: {_NO_RECORDS}, so it is unknown who has changed an entry")
    comparison = compare_sides(parsed, sides)
    reviewed = review_changes(sides, comparison, is_preview=True)
    shown = shown_changes(comparison)
    for change in shown:
        announce(change)
        if change.conflict:
            out(printable(f"It {change.conflict}. Undoing that needs -force."))
        for line in change.difference():
            out(line)
    drift = comparison.unowned if sides.directory.manifest.complete else []
    for version in drift:
        out(printable(f"==> The {version.title} belongs to no directory. Export it, or delete it"))
        for line in PlannedChange(*version.key, None, version, None).difference():
            out(line)
    if effect := pruning_of_copy(sides, comparison):
        err(f"Warning: {effect}, so `apply` needs -yes")
    reviewed.show()
    count = len(shown) + len(drift)
    summary = f"==> Entries that differ: {count}" if count else "==> No differences"
    if comparison.unpruned:
        summary += f", apart from {len(comparison.unpruned)} that only -prune deletes"
    out_result(parsed, json_report(sides, comparison), summary)
    return 1 if count else 0


@command(
    _PRUNE,
    _TAKE_OVER,
    bool_flag(
        "yes",
        "Do not ask before changing a protocol that services inherit, or before pruning from a"
        " directory that is empty or may be a copy.",
    ),
    bool_flag("force", "Also undo what somebody else has changed, and take over their entries."),
    arrival.WAIT_FLAG,
    *_COMMON,
    usage=_USAGE,
)
def apply(parsed: Parsed) -> int:
    """Writes the config entries of all HCL and JSON files below a directory to the
    primary, in one transaction. It changes nothing if a file is invalid, or if it
    would undo what somebody else has changed.

    $ proconsul config apply -prune policy
    """
    for _ in range(_ATTEMPTS):
        sides = read_sides(parsed)
        if sides.state.records is None:
            raise CommandError(
                f"Nothing was changed. {_NO_RECORDS}: replace the primary's servers with proconsul,"
                " and run the command on a machine there that has it too"
            )
        comparison = compare_sides(parsed, sides)
        if not comparison.changes:
            if sides.directory.has_manifest:
                update_manifest(parsed, sides, None)
            break
        if commit_changes(parsed, sides, comparison):
            break
    else:
        raise CommandError(
            "Nothing was changed, because others kept changing the entries: try again"
        )
    record_commit(parsed, sides)
    shown = shown_changes(comparison)
    for change in shown:
        announce(change)
    advise(sides.client, shown)
    if comparison.unowned and sides.directory.manifest.complete:
        titles = some_names([version.title for version in comparison.unowned])
        err(printable(f"Warning: These entries belong to no directory, and stay: {titles}"))
    summary = f"==> Changes applied: {len(shown)}" if shown else "==> Nothing to change"
    # A pipeline that repeats the command still waits for what its earlier run has written.
    is_repeated = not shown and arrival.is_demanded(parsed)
    kind = arrival.ENTRIES if is_repeated else replicated_kind(change.kind for change in shown)
    return arrival.conclude(parsed, sides.client, kind, json_report(sides, comparison), summary)
