"""Checks the changes for a directory as the servers will, and commits them as one transaction.

`config diff` checks them with the rules of Consul 1.8, and only if its token reads all entries.
"""

from collections.abc import Iterator, Mapping
from copy import replace
from typing import Any

from msgspec import to_builtins

from proconsul.client import ApiError, Client, models
from proconsul.domain.catalog.bounds import excess_in_entry
from proconsul.domain.codec.json_view import json_view
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.directories import Checkout
from proconsul.domain.mesh.config_entries.keys import EntryKey
from proconsul.domain.mesh.config_entries.transaction import KEEP
from proconsul.domain.mesh.intentions.added_names import hidden_in_entry
from proconsul.domain.requirements import unsupported_fields_in
from proconsul.gitops.changes import PlannedChange
from proconsul.gitops.directory import EntryDirectory
from proconsul.gitops.documents import EntryVersion
from proconsul.gitops.ownership import Ownership
from proconsul.gitops.primary import PrimaryState
from proconsul.mesh.config_entries.trial import try_changes
from proconsul.util.command_errors import CommandError

type Changes = Mapping[EntryKey, PlannedChange]

_TOO_LARGE = 413
_TIMEOUT_S = 120.0


def validate(directory: EntryDirectory, state: PrimaryState, changes: Changes) -> None:
    """Raises `CommandError` that names all files at fault. It needs no permission to write.

    If the token reads only a part of the entries, then only the servers can tell whether they fit together.
    """
    wanted = {key: change.wanted for key, change in changes.items() if change.changes_entry}
    problems = [
        (key, reason)
        for key, version in wanted.items()
        if version and not version.lacks_secrets
        for reason in list(_own_problems(version, changes[key].stored))[:1]
    ]
    if not (problems or state.filtered_kinds):
        stored = {key: version.entry for key, version in state.stored.items()}
        entries = {key: version.entry if version else None for key, version in wanted.items()}
        problems = list(try_changes(stored, entries, {}))
    if problems:
        lines = dict.fromkeys(
            f"{_place(directory, changes, key)}: {reason}" for key, reason in problems
        )
        head = "Nothing was changed, because these entries would be invalid:"
        raise CommandError("\n".join([head, *lines]))


def _own_problems(version: EntryVersion, stored: EntryVersion | None) -> Iterator[str]:
    for path in unsupported_fields_in(version.entry):
        yield f"proconsul does not have the field {path}: remove it"
    if excess := excess_in_entry(version.entry):
        yield excess.reason
    if hidden := hidden_in_entry(version.entry, stored.entry if stored else None):
        yield hidden.reason
    yield from version.entry.problems()


def _place(directory: EntryDirectory, changes: Changes, key: EntryKey) -> str:
    if path := directory.paths.get(key):
        return str(path)
    return f"Without the {changes[key].title}" if key in changes else f"The {' '.join(key)}"


def commit(
    client: Client, ownership: Ownership, changes: Changes, checkout: Checkout
) -> models.DirectoryTransactionResult:
    """Sends the transaction. Raises `CommandError`, which says whether the outcome is known."""
    body: dict[str, Any] = {
        "Directory": ownership.record.id,
        "Revision": ownership.record.revision,
        "Export": ownership.export,
        "Changes": [_request(change, ownership.owner_of(key)) for key, change in changes.items()],
        "Checkout": to_builtins(checkout),
    }
    try:
        return client.using(timeout_s=_TIMEOUT_S).config.transact(body=body)
    except ApiError as error:
        if error.status == _TOO_LARGE:
            raise CommandError(
                f"Nothing was changed, because {len(changes)} changes are too large for one"
                f" transaction: {error}\nAdd the files in several steps"
            ) from None
        raise CommandError(
            f"Cannot apply the directory: {error}\nEither all changes were made, or none."
            " `proconsul config diff` shows what still differs"
        ) from None


def _request(change: PlannedChange, owner: str) -> dict[str, Any]:
    request: dict[str, Any] = {"Op": KEEP, "Kind": change.kind, "Name": change.name}
    request["Index"] = change.stored.entry.modify_index if change.stored else 0
    request["Owner"] = owner
    if change.changes_entry and change.wanted:
        request |= {"Op": kinds.UPSERT, "Entry": change.wanted.body()}
        request["Name"] = change.wanted.entry.name
    elif change.changes_entry:
        request["Op"] = kinds.DELETE
    if change.claim:
        request["Claim"] = json_view(replace(change.claim, name=request["Name"]))
    return request
