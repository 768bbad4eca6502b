"""Reads a directory and the primary's entries, and compares them. It writes nothing to the primary."""

from pathlib import Path
from typing import NamedTuple

from proconsul.cli.command import (
    connect,
    err,
)
from proconsul.cli.mesh.primary import in_primary
from proconsul.client import ApiError, Client
from proconsul.config.goflags import Parsed
from proconsul.domain.mesh.config_entries.directories import (
    DIRECTORY_ID,
    DirectoryRecords,
)
from proconsul.domain.mesh.config_entries.keys import EntryKey
from proconsul.gitops.changes import Comparison, compare
from proconsul.gitops.directory import EntryDirectory, load
from proconsul.gitops.outdated import WorkingCopy
from proconsul.gitops.ownership import Ownership, applied_by_older_release
from proconsul.gitops.primary import PrimaryState, read_state, require_readable
from proconsul.util.command_errors import CommandError, file_errors
from proconsul.util.listing import some_names
from proconsul.util.printable import printable


class Sides(NamedTuple):
    """The things that the commands compare, and the client for the primary."""

    client: Client
    directory: EntryDirectory
    state: PrimaryState
    ownership: Ownership
    files: WorkingCopy


def read_sides(parsed: Parsed, *, creates: bool = False) -> Sides:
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
    return Sides(client, directory, state, ownership, WorkingCopy(directory, ownership))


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


def compare_sides(parsed: Parsed, sides: Sides) -> Comparison:
    """Returns the comparison, and mentions the entries without a file that stay."""
    prunes = parsed["prune"]
    directory = sides.directory
    comparison = compare(directory.versions, sides.state.stored, sides.ownership, prunes=prunes)
    comparison.changes |= sides.files.conflicts(comparison.changes)
    if prunes and directory.misnamed and (pruned := pruned_titles(sides, comparison)):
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


def pruned_titles(sides: Sides, comparison: Comparison) -> dict[EntryKey, str]:
    """Returns the titles of the entries that change because they have no file."""
    return {
        key: row.title
        for key, row in comparison.changes.items()
        if row.changes_entry and key not in sides.directory.versions
    }


def pruning_of_copy(sides: Sides, comparison: Comparison) -> str | None:
    """Describes the deletion of entries that have come from another place, if there are any."""
    ownership = sides.ownership
    pruned = pruned_titles(sides, comparison)
    if not (foreign := [key for key in pruned if ownership.seen[key].origin != ownership.origin]):
        return None
    return printable(
        f"-prune deletes the {some_names([pruned[key] for key in foreign])}, which came from"
        f" {ownership.seen[foreign[0]].origin}, but this is {ownership.origin}"
    )
