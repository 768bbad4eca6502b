"""The primary's entries as a plan reads them, and the writes that it returns."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple, TypeAlias, TypeVar

from msgspec.structs import replace

from proconsul.client import Client
from proconsul.client.models import Intention
from proconsul.domain.codec.json_view import View, json_view
from proconsul.domain.enrolment.machines import EDGE_SERVICE
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.discovery_chain.types import ChainEntries
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.gocase import go_lower

AUTHOR = "proconsul services publish"
MARK = {"managed-by": AUTHOR}
"""The metadata of the entries that the command has written."""
_WRITTEN_BY_SERVERS = ("CreateIndex", "ModifyIndex", "Status", "Issuance")

EntryT = TypeVar("EntryT", bound=kinds.ConfigEntry)


class StoredEntries:
    """The primary's entries and intentions. Each is read once, so its index fits the decisions about it.

    The methods raise `ApiError`.
    """

    def __init__(self, primary: Client, planned: Sequence[PlannedWrite] = ()) -> None:
        self._primary = primary
        self._entries: dict[tuple[str, str], kinds.ConfigEntry | None] = {}
        for write in planned:
            if isinstance(write, EntryChange):
                entry = write.entry.normalize()
                self._entries[entry.KIND, go_lower(entry.name)] = None if write.deletes else entry
        self._listed: set[str] = set()
        self.intentions: Sequence[Intention] = primary.intention.list()
        self.chain = ChainEntries.of(self.find)

    def find(self, kind: str, name: str) -> kinds.ConfigEntry | None:
        key = kind, go_lower(name)
        if key not in self._entries and kind not in self._listed:
            body = self._primary.config.get(kind, name)
            self._entries[key] = _decode(body) if body else None
        return self._entries.get(key)

    def get(self, type_: type[EntryT], name: str) -> EntryT | None:
        entry = self.find(type_.KIND, name)
        return entry if isinstance(entry, type_) else None

    def all(self, type_: type[EntryT]) -> list[EntryT]:
        if type_.KIND not in self._listed:
            for entry in map(_decode, self._primary.config.list(type_.KIND)):
                self._entries.setdefault((type_.KIND, go_lower(entry.name)), entry)
            self._listed.add(type_.KIND)
        return [entry for entry in self._entries.values() if isinstance(entry, type_)]

    def after(self, writes: Sequence[PlannedWrite]) -> StoredEntries:
        """Returns the entries as a plan would leave them. The intentions are the present ones."""
        return StoredEntries(self._primary, writes)

    def allows_strangers(self, service: str) -> bool:
        """Returns True if a caller that no intention names may connect to the service."""
        return self._primary.intention.check(source="any_other", destination=service).allowed


def _decode(body: View) -> kinds.ConfigEntry:
    entry = from_map({key: value for key, value in body.items() if key != "Status"})
    return replace(entry, create_index=body["CreateIndex"], modify_index=body["ModifyIndex"])


def content_of(entry: kinds.ConfigEntry) -> View:
    """Returns the JSON that `config write` would take."""
    view = json_view(entry.normalize())
    return {key: value for key, value in view.items() if key not in _WRITTEN_BY_SERVERS}


def is_same(first: kinds.ConfigEntry, second: kinds.ConfigEntry) -> bool:
    """Compares what users can write. It shows whether an operator has edited a generated entry."""
    return _compact(content_of(first)) == _compact(content_of(second))


def _compact(value: object) -> object:
    """Returns JSON without its empty fields. An omitted `Weight` would mean 1."""
    if isinstance(value, dict):
        return {
            key: kept
            for key, field in value.items()
            if (kept := _compact(field)) or key == "Weight"
        }
    return list(map(_compact, value)) if isinstance(value, list | tuple) else value


def short_digest(text: str) -> str:
    """Returns a hash that tells versions apart. It is too short to authenticate anything."""
    return hashlib.sha256(text.encode()).hexdigest()[:8]


def foreign_entry(entry: kinds.ConfigEntry, remedy: str) -> CommandError:
    """Returns the error for an operator's entry that is in the way."""
    return CommandError(
        f"An operator has written or edited the {entry.KIND} {entry.name}: {remedy}"
    )


@dataclass(frozen=True, repr=False)
class EntryChange:
    """Replaces or deletes the version of an entry that has `index`. With 0, the entry must be new."""

    entry: kinds.ConfigEntry
    index: int
    deletes: bool = False

    def describe(self) -> str:
        verb = "Delete" if self.deletes else "Change" if self.index else "Create"
        return f"{verb} the {self.entry.KIND} {self.entry.name}"

    def body(self) -> object:
        """Returns the JSON to show, without any private key. A deletion has none."""
        content = content_of(self.entry)
        if "PrivateKey" in content:
            content["PrivateKey"] = "(hidden)"
        return None if self.deletes else _compact(content)

    def apply(self, primary: Client) -> None:
        """Raises `CommandError`."""
        entry = self.entry
        with error_prefix(f"Cannot change the {entry.KIND} {entry.name}"):
            if self.deletes:
                is_done = primary.config.delete_with_cas(entry.KIND, entry.name, self.index)
            else:
                is_done = primary.config.put(content_of(entry), cas=self.index)
            if not is_done:
                raise CommandError("it was changed meanwhile. Repeat the command")


class IntentionChange(NamedTuple):
    """Allows the edge to call a service, or deletes that intention. Other sources stay in both forms."""

    service: str
    deletes: bool = False

    def describe(self) -> str:
        verb = "Delete" if self.deletes else "Create"
        return f"{verb} the intention {EDGE_SERVICE} => {self.service} (allow)"

    def body(self) -> object:
        return None

    def apply(self, primary: Client) -> None:
        """Raises `CommandError`. The servers refuse to create an intention that exists."""
        if self.deletes:
            # The API has no conditional deletion, so this looks again at the last moment.
            present = primary.intention.get(source=EDGE_SERVICE, destination=self.service)
            if present and is_own_intention(present):
                primary.intention.delete(source=EDGE_SERVICE, destination=self.service)
            return
        primary.intention.create(
            source_name=EDGE_SERVICE,
            destination_name=self.service,
            action="allow",
            description=AUTHOR,
        )


def is_own_intention(intention: Intention) -> bool:
    """Returns True for an intention as `IntentionChange` creates it. Metadata may be that of its entry."""
    fields = (intention.source_name, intention.action, intention.description)
    is_plain = not (intention.source_peer or intention.source_datacenter)
    return is_plain and fields == (EDGE_SERVICE, "allow", AUTHOR)


PlannedWrite: TypeAlias = EntryChange | IntentionChange


def put(stored: StoredEntries, entry: kinds.ConfigEntry) -> Iterator[EntryChange]:
    """Yields the change that stores an entry, unless it is stored. Raises `CommandError` if it is invalid."""
    present = stored.find(entry.KIND, entry.name)
    if present is None or not is_same(present, entry):
        for problem in entry.normalize().problems():
            raise CommandError(f"The {entry.KIND} {entry.name} would be invalid: {problem}")
        yield EntryChange(entry, present.modify_index if present else 0)


def delete(entry: kinds.ConfigEntry) -> EntryChange:
    """Returns the change that deletes this version of a stored entry."""
    return EntryChange(entry, entry.modify_index, deletes=True)
