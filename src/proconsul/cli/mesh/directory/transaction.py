"""Commits the changes of `config apply`, after the checks and questions that may stop it."""

from collections.abc import Iterator
from copy import replace

from proconsul.cli.command import (
    confirms,
    err,
)
from proconsul.cli.mesh.directory.sides import (
    Sides,
    pruned_titles,
    pruning_of_copy,
    read_sides,
)
from proconsul.cli.mesh.review import Reviewed, review
from proconsul.config.goflags import Parsed
from proconsul.domain.mesh.config_entries.directories import Checkout
from proconsul.domain.mesh.config_entries.keys import EntryKey
from proconsul.domain.review.types import INHERITED_PROTOCOL
from proconsul.gitops.authors import last_authors
from proconsul.gitops.changes import Comparison, PlannedChange, compare, kept
from proconsul.gitops.directory import MANIFEST, write_manifest
from proconsul.gitops.planner import commit, validate
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.printable import printable


def review_changes(sides: Sides, comparison: Comparison, *, is_preview: bool) -> Reviewed:
    """Raises `CommandError` that names the invalid files, or else has the servers' refusal."""
    validate(sides.directory, sides.state, comparison.changes)
    changes = [
        {"Entry": row.wanted.body()}
        if row.wanted
        else {"Op": "delete", "Entry": {"Kind": row.kind, "Name": row.name}}
        for row in comparison.changes.values()
        if row.changes_entry
    ]
    with error_prefix("Nothing was changed"):
        reviewed = review(sides.client, changes, is_preview=is_preview) if changes else Reviewed([])
        reviewed.refuse()
    return reviewed


def commit_changes(parsed: Parsed, sides: Sides, comparison: Comparison) -> bool:
    """Returns False if somebody else has changed one of the entries since they were read."""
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
    reviewed = review_changes(sides, comparison, is_preview=False)
    reviewed.show()
    if parsed["prune"] and _confirm_pruning(parsed, sides, comparison):
        changes = _with_new_origin(sides, comparison)
    if any(remark.kind == INHERITED_PROTOCOL for remark in reviewed.remarks):
        effect = "Services would get a protocol that they have not chosen"
        _confirm(parsed, effect, "If you want that, add -yes")
    checkout = sides.files.checkout(changes)
    update_manifest(parsed, sides, checkout)
    result = commit(sides.client, sides.ownership, changes, checkout)
    for warning in result.warnings if reviewed.missing else ():
        err(f"Warning: {printable(warning)}")
    return result.applied


def record_commit(parsed: Parsed, earlier: Sides) -> None:
    """Records that changes which were applied earlier are now in this commit, and on its branch.

    It has its own transaction and may fail, because the token need not be allowed to write those entries.
    """
    try:
        if not earlier.files.newly_committed():
            return
        client, directory, state, ownership, files = read_sides(parsed)
        # The transaction would end the claims of an export that differs.
        if compare(directory.versions, state.stored, ownership, prunes=False).changes:
            return
        changes = {key: kept(key, state.stored, ownership) for key in files.newly_committed()}
        if changes:
            commit(client, ownership, changes, files.checkout(changes))
    except CommandError as error:
        err(
            printable(
                f"Note: Cannot record this commit, so a later change may be a conflict: {error}"
            )
        )


def _ways_out(sides: Sides, conflicting: dict[EntryKey, PlannedChange]) -> Iterator[str]:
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


def _confirm_pruning(parsed: Parsed, sides: Sides, comparison: Comparison) -> bool:
    """Returns True if the user has confirmed that this is the directory that was applied from elsewhere."""
    if effect := pruning_of_copy(sides, comparison):
        remedy = (
            "If both are the same directory, add -yes. If one is a copy for another team, delete the"
            f" file {MANIFEST} in the copy, and apply the copy with -take-over"
        )
        _confirm(parsed, effect, remedy)
        return True
    if not sides.directory.versions and (count := len(pruned_titles(sides, comparison))):
        effect = (
            f"{sides.directory.root} has no entries, so -prune would delete all {count} that it had"
        )
        _confirm(parsed, effect, "If you want that, add -yes")
    return False


def _with_new_origin(sides: Sides, comparison: Comparison) -> dict[EntryKey, PlannedChange]:
    moved = sides.ownership.moved_here()
    return compare(sides.directory.versions, sides.state.stored, moved, prunes=True).changes


def update_manifest(parsed: Parsed, sides: Sides, checkout: Checkout | None) -> None:
    """Writes a new ID or revision before the servers learn of it, so that a lost response cannot lose it."""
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
            keep = "Commit that file" if sides.files.is_in_git else "Keep that file with the others"
            err(f"Note: {directory.root / MANIFEST} now has the ID of the directory. {keep}")
