"""`config export`, `config diff` and `config apply`: a directory of config entries.

The docstring of `gitops` has the design.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from proconsul.cli import arrival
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
from proconsul.cli.mesh.config_entries import replicated_kind, warn_of_open_paths
from proconsul.cli.mesh.disconnect import losing_sources, note_spared_pairs
from proconsul.cli.mesh.intention_mistakes import refuse_mistakes_in_entries
from proconsul.cli.mesh.intention_sites import describe_groups, note_groups_of
from proconsul.cli.mesh.primary import in_primary
from proconsul.client import ApiError, Client
from proconsul.config.goflags import Parsed, bool_flag, string_flag
from proconsul.util.command_errors import CommandError, file_errors
from proconsul.util.listing import some_names
from proconsul.util.printable import printable

if TYPE_CHECKING:
    from proconsul.cli.mesh.protocols import ProtocolChanges
    from proconsul.domain.mesh.config_entries.directories import Checkout
    from proconsul.domain.mesh.config_entries.keys import EntryKey
    from proconsul.domain.mesh.config_entries.kinds import ConfigEntry
    from proconsul.gitops.changes import Comparison, PlannedChange
    from proconsul.gitops.directory import EntryDirectory
    from proconsul.gitops.outdated import WorkingCopy
    from proconsul.gitops.ownership import Ownership
    from proconsul.gitops.primary import PrimaryState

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
_NO_CHECKOUTS = (
    "An outdated checkout can undo this until this agent and all full members are upgraded"
)


class _Sides(NamedTuple):
    """The things that the commands compare, and the client for the primary."""

    client: Client
    directory: EntryDirectory
    state: PrimaryState
    ownership: Ownership
    files: WorkingCopy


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
    from proconsul.gitops.export import export as export_to

    _, directory, state, ownership, _ = _read(parsed, creates=True)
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
    from proconsul.cli.mesh.protocols import describe
    from proconsul.gitops.changes import PlannedChange

    sides = _read(parsed)
    if sides.state.records is None:
        err(f"Warning: {_NO_RECORDS}, so it is unknown who has changed an entry")
    comparison = _compare(parsed, sides)
    _validate(sides, comparison)
    shown = _shown(comparison)
    for change in shown:
        _announce(change)
        if change.conflict:
            out(printable(f"It {change.conflict}. Undoing that needs -force."))
        for line in change.difference():
            out(line)
    drift = comparison.unowned if sides.directory.manifest.complete else []
    for version in drift:
        out(printable(f"==> The {version.title} belongs to no directory. Export it, or delete it"))
        for line in PlannedChange(*version.key, None, version, None).difference():
            out(line)
    if effect := _pruning_of_copy(sides, comparison):
        err(f"Warning: {effect}, so `apply` needs -yes")
    for line in describe(_protocol_changes(sides, comparison)):
        err(line)
    for line in describe_groups(sides.client, *_entries(sides, comparison)):
        out(printable(line))
    count = len(shown) + len(drift)
    summary = f"==> Entries that differ: {count}" if count else "==> No differences"
    if comparison.unpruned:
        summary += f", apart from {len(comparison.unpruned)} that only -prune deletes"
    out_result(parsed, _document(sides, comparison), summary)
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
        sides = _read(parsed)
        if sides.state.records is None:
            raise CommandError(
                f"Nothing was changed. {_NO_RECORDS}: replace the primary's servers with proconsul,"
                " and run the command on a machine there that has it too"
            )
        comparison = _compare(parsed, sides)
        if not comparison.changes:
            if sides.directory.has_manifest:
                _write_manifest(parsed, sides, None)
            break
        if _commit(parsed, sides, comparison):
            break
    else:
        raise CommandError(
            "Nothing was changed, because others kept changing the entries: try again"
        )
    _record_commit(parsed, sides)
    shown = _shown(comparison)
    for change in shown:
        _announce(change)
    _advise(sides.client, shown)
    if comparison.unowned and sides.directory.manifest.complete:
        titles = some_names([version.title for version in comparison.unowned])
        err(printable(f"Warning: These entries belong to no directory, and stay: {titles}"))
    summary = f"==> Changes applied: {len(shown)}" if shown else "==> Nothing to change"
    # A pipeline that repeats the command still waits for what its earlier run has written.
    is_repeated = not shown and arrival.is_demanded(parsed)
    kind = arrival.ENTRIES if is_repeated else replicated_kind(change.kind for change in shown)
    return arrival.conclude(parsed, sides.client, kind, _document(sides, comparison), summary)


def _read(parsed: Parsed, *, creates: bool = False) -> _Sides:
    from proconsul.domain.mesh.config_entries.directories import DIRECTORY_ID, DirectoryRecords
    from proconsul.gitops.directory import load
    from proconsul.gitops.outdated import WorkingCopy
    from proconsul.gitops.ownership import Ownership
    from proconsul.gitops.primary import read_state, require_readable

    if len(parsed.args) != 1 or not parsed.args[0]:
        raise CommandError("Name exactly one directory")
    if "owner" in parsed.given and not DIRECTORY_ID.fullmatch(parsed["owner"]):
        raise CommandError("-owner must have 1 to 64 letters, digits, dots, dashes or underscores")
    root = Path(parsed.args[0])
    client = _in_primary(connect(parsed))
    state = read_state(client)
    if creates:
        with file_errors("Cannot create the directory", str(root)):
            root.mkdir(parents=True, exist_ok=True)
    directory = load(root, parsed["owner"])
    if names := [
        str(path) for key, path in directory.paths.items() if key[0] in state.unknown_kinds
    ]:
        raise CommandError(
            f"The agent or the primary's servers lack the kind of {some_names(names)}: upgrade them"
        )
    if names := list(map(str, directory.unread)):
        err(f"Warning: Entries must be in HCL or JSON, so these were not read: {some_names(names)}")
    if names := list(map(str, directory.misnamed)):
        err(
            f"Warning: Names must end in .hcl or .json, so these were not read: {some_names(names)}"
        )
    ownership = Ownership.of(directory, state.records or DirectoryRecords(), state.stored)
    _require_identity(parsed, directory, ownership)
    if "take-over" in parsed.given and parsed["take-over"]:
        ownership = ownership.taking_over(directory.versions)
    if directory.manifest.complete:
        state.require_all(f"but {root} is a complete export")
    if ownership.record.is_filtered:
        raise CommandError(f"The token may not read all entries that belong to {root}: use another")
    require_readable(client, state, directory.versions)
    return _Sides(client, directory, state, ownership, WorkingCopy(directory, ownership))


def _require_identity(parsed: Parsed, directory: EntryDirectory, ownership: Ownership) -> None:
    """An ID that follows from the path may belong to a directory that has been moved away from there."""
    is_derived = not (directory.has_manifest or parsed["owner"])
    if (
        is_derived
        and ownership.recorded
        and ownership.recorded.keys().isdisjoint(directory.versions)
    ):
        known = directory.manifest.id
        raise CommandError(
            f"The directory {known} was applied from the path of {directory.root}, but had other"
            f" entries. If this is that directory, add -owner {known}. Otherwise give it an ID of its"
            " own with -owner NAME"
        )


def _in_primary(client: Client) -> Client:
    """The servers know the primary even if the agent does not. Only those of proconsul say so."""
    try:
        return client.using(datacenter=client.federation.primary().primary)
    except ApiError:
        return in_primary(client)


def _compare(parsed: Parsed, sides: _Sides) -> Comparison:
    """Returns the comparison, and mentions the entries without a file that stay."""
    from proconsul.gitops.changes import compare
    from proconsul.gitops.ownership import applied_by_older_release

    prunes = parsed["prune"]
    directory = sides.directory
    comparison = compare(directory.versions, sides.state.stored, sides.ownership, prunes=prunes)
    comparison.changes |= sides.files.conflicts(comparison.changes)
    if prunes and directory.misnamed and (pruned := _pruned(sides, comparison)):
        raise CommandError(
            f"Nothing was changed. -prune would delete the {printable(some_names(list(pruned.values())))},"
            f" but {some_names(list(map(str, directory.misnamed)))} was not read: rename it to end in"
            " .hcl or .json, or move it away"
        )
    notes = {"only -prune deletes them": comparison.unpruned}
    if prunes and not directory.manifest.complete:
        notes["do not belong to the directory"] = comparison.unowned
    older = [row for row in comparison.unowned if applied_by_older_release(directory, row)]
    if titles := some_names([version.title for version in older]):
        err(
            f"Warning: An older release has applied the {printable(titles)} from a folder with this"
            " name. -prune cannot tell whether it was this one, so use `proconsul config delete`"
        )
    for reason, versions in notes.items():
        if titles := some_names([version.title for version in versions]):
            err(printable(f"Note: These entries have no file, and {reason}: {titles}"))
    return comparison


def _commit(parsed: Parsed, sides: _Sides, comparison: Comparison) -> bool:
    """Returns False if somebody else has changed one of the entries since they were read."""
    from proconsul.gitops.authors import last_authors
    from proconsul.gitops.planner import commit

    changes = comparison.changes
    conflicting = {key: row for key, row in changes.items() if row.conflict}
    if conflicting and not parsed["force"]:
        authors = last_authors(sides.client, conflicting)
        conflicts = [
            printable(f"  The {row.title} {row.conflict}{authors.get(key, '')}")
            for key, row in conflicting.items()
        ]
        heading = "Nothing was changed, because this would undo other changes:"
        raise CommandError("\n".join([heading, *conflicts, *_ways_out(sides, conflicting)]))
    _validate(sides, comparison)
    if parsed["prune"] and _confirm_pruning(parsed, sides, comparison):
        changes = _with_new_origin(sides, comparison)
    _confirm_protocols(parsed, _protocol_changes(sides, comparison))
    checkout = None
    if sides.state.records and sides.state.records.stores_checkouts:
        checkout = sides.files.checkout(changes)
    else:
        err(f"Warning: {_NO_CHECKOUTS}")
    _write_manifest(parsed, sides, checkout)
    result = commit(sides.client, sides.ownership, changes, checkout)
    for warning in result.warnings:
        err(f"Warning: {printable(warning)}")
    return result.applied


def _record_commit(parsed: Parsed, earlier: _Sides) -> None:
    """Records that changes which were applied before their commit now have one.

    It has its own transaction and may fail, because the token need not be allowed to write those entries.
    """
    from proconsul.gitops.changes import compare, kept
    from proconsul.gitops.planner import commit

    try:
        if not earlier.files.newly_committed():
            return
        client, directory, state, ownership, files = _read(parsed)
        # The transaction would end the claims of an export that differs.
        if compare(directory.versions, state.stored, ownership, prunes=False).changes:
            return
        changes = {key: kept(key, state.stored, ownership) for key in files.newly_committed()}
        if changes and state.records and state.records.stores_checkouts:
            commit(client, ownership, changes, files.checkout(changes))
    except CommandError as error:
        err(printable(f"Note: Cannot record this commit, so its revert may need -force: {error}"))


def _ways_out(sides: _Sides, conflicting: dict[EntryKey, PlannedChange]) -> Iterator[str]:
    """Yields only the steps that end one of these conflicts, and the harmful one last."""
    foreign = conflicting.keys() & sides.ownership.foreign.keys()
    own = [row for key, row in conflicting.items() if key not in foreign]
    if any(row.is_outdated for row in own):
        yield "Update this checkout, and repeat the command."
    if not all(row.is_outdated for row in own):
        yield "To keep the changes, copy them into the files."
    if foreign:
        yield "-take-over moves the entries of another directory to this one."
    yield "`proconsul config diff` shows the changes. To undo them, add -force."


def _confirm(parsed: Parsed, effect: str, remedy: str) -> None:
    if parsed["yes"]:
        err(f"Warning: {effect}")
    elif not confirms(f"{effect}.\nContinue?"):
        raise CommandError(f"Nothing was changed. {effect}.\n{remedy}")


def _pruned(sides: _Sides, comparison: Comparison) -> dict[EntryKey, str]:
    """Returns the titles of the entries that change because they have no file."""
    return {
        key: row.title
        for key, row in comparison.changes.items()
        if row.changes_entry and key not in sides.directory.versions
    }


def _pruning_of_copy(sides: _Sides, comparison: Comparison) -> str | None:
    """Describes the deletion of entries that have come from another place, if there are any."""
    ownership = sides.ownership
    pruned = _pruned(sides, comparison)
    if not (foreign := [key for key in pruned if ownership.seen[key].origin != ownership.origin]):
        return None
    return printable(
        f"-prune deletes the {some_names([pruned[key] for key in foreign])}, which came from"
        f" {ownership.seen[foreign[0]].origin}, but this is {ownership.origin}"
    )


def _confirm_pruning(parsed: Parsed, sides: _Sides, comparison: Comparison) -> bool:
    """Returns True if the user has confirmed that this is the directory that was applied from elsewhere."""
    from proconsul.gitops.directory import MANIFEST

    if effect := _pruning_of_copy(sides, comparison):
        remedy = (
            "If both are the same directory, add -yes. If one is a copy for another team, delete the"
            f" file {MANIFEST} in the copy, and apply the copy with -take-over"
        )
        _confirm(parsed, effect, remedy)
        return True
    if not sides.directory.versions and (count := len(_pruned(sides, comparison))):
        effect = (
            f"{sides.directory.root} has no entries, so -prune would delete all {count} that it had"
        )
        _confirm(parsed, effect, "If you want that, add -yes")
    return False


def _with_new_origin(sides: _Sides, comparison: Comparison) -> dict[EntryKey, PlannedChange]:
    from proconsul.gitops.changes import compare

    moved = sides.ownership.moved_here()
    return compare(sides.directory.versions, sides.state.stored, moved, prunes=True).changes


def _protocol_changes(sides: _Sides, comparison: Comparison) -> ProtocolChanges:
    from proconsul.cli.mesh.protocols import protocol_changes

    return protocol_changes(sides.client, *_entries(sides, comparison))


def _entries(sides: _Sides, comparison: Comparison) -> list[dict[EntryKey, ConfigEntry]]:
    """Returns all entries before the changes, and all after them."""
    old = sides.state.stored
    new = old | {key: change.wanted for key, change in comparison.changes.items()}
    return [{key: row.entry for key, row in side.items() if row} for side in (old, new)]


def _validate(sides: _Sides, comparison: Comparison) -> None:
    from proconsul.gitops.planner import validate

    validate(sides.directory, sides.state, comparison.changes)
    before, after = _entries(sides, comparison)
    refuse_mistakes_in_entries(sides.client, ((after[key], before.get(key)) for key in after))


def _confirm_protocols(parsed: Parsed, changes: ProtocolChanges) -> None:
    from proconsul.cli.mesh.protocols import describe

    for line in describe(changes):
        err(line)
    if changes.inherited:
        effect = "Services would get a protocol that they have not chosen"
        _confirm(parsed, effect, "If you want that, add -yes")


def _write_manifest(parsed: Parsed, sides: _Sides, checkout: Checkout | None) -> None:
    """Writes a new ID or revision before the servers learn of it, so that a lost response cannot lose it."""
    from msgspec.structs import replace

    from proconsul.gitops.directory import MANIFEST, write_manifest

    directory = sides.directory
    manifest = directory.manifest
    if not sides.files.is_in_git:
        new = (checkout.revision,) if checkout else ()
        manifest = replace(manifest, revisions=(*sides.files.revisions(), *new))
    if directory.has_manifest and set(manifest.revisions) <= set(directory.manifest.revisions):
        return
    try:
        write_manifest(directory, manifest)
    except CommandError as error:
        if not (directory.has_manifest or parsed["owner"] or directory.origin.has_remote):
            raise CommandError(f"Nothing was changed. {error}\nName an ID with -owner") from None
        if directory.manifest.revisions:
            err(f"Warning: {error}. Changing these entries again will therefore be a conflict")
    else:
        if not directory.has_manifest:
            err(
                f"Note: {directory.root / MANIFEST} now has the ID of the directory. Commit that file"
            )


def _shown(comparison: Comparison) -> list[PlannedChange]:
    return [row for row in comparison.changes.values() if row.changes_entry or row.conflict]


def _announce(change: PlannedChange) -> None:
    out(printable(f"==> {change.verb.capitalize()} the {change.title}"))


def _advise(client: Client, changes: list[PlannedChange]) -> None:
    """Prints what `config write` would, for all changes together."""
    pairs = []
    routes = []
    for change in changes:
        if change.wanted:
            note_groups_of(client, change.wanted.entry)
        if change.kind == "service-intentions":
            old, new = (side.public if side else {} for side in (change.stored, change.wanted))
            pairs += [(source, change.name) for source in losing_sources(old, new)]
        elif change.kind in ("http-route", "route-policy"):
            routes.append(change.name)
    note_spared_pairs(pairs)
    if routes:
        warn_of_open_paths(client, routes)


def _document(sides: _Sides, comparison: Comparison) -> dict[str, Any]:
    changes = [
        {
            "Action": change.verb,
            "Kind": change.kind,
            "Name": change.name,
            "NeedsForce": bool(change.conflict),
            "Conflict": change.conflict,
            "Old": change.stored.public if change.stored else None,
            "New": change.wanted.public if change.wanted else None,
        }
        for change in _shown(comparison)
    ]
    drift = comparison.unowned if sides.directory.manifest.complete else []
    return {
        "Directory": sides.directory.manifest.id,
        "Changes": changes,
        "Drift": [version.public for version in drift],
    }
