"""The primary's entries as a plan reads them, and the writes that it returns."""

import hashlib
from collections.abc import Iterator, Sequence
from copy import copy, replace
from dataclasses import dataclass
from typing import NamedTuple

from proconsul.client import Client
from proconsul.client.access import access_in
from proconsul.client.models import Intention, IntentionPermission
from proconsul.domain.codec.json_view import View, json_view
from proconsul.domain.enrolment.machines import EDGE_SERVICE
from proconsul.domain.mesh.call.access import CallAccess
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.destination_names import scope_of
from proconsul.domain.mesh.discovery_chain.types import ChainEntries
from proconsul.domain.mesh.edge.paths import PathSet
from proconsul.domain.mesh.edge.published import AUTHOR
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.gocase import go_lower

ALL_PATHS = PathSet("prefix", "/")
_WRITTEN_BY_SERVERS = ("CreateIndex", "ModifyIndex", "Status", "Issuance")


class StoredEntries:
    """The primary's entries and intentions. Each is read once, so its index fits the decisions about it.

    The methods raise `ApiError`.
    """

    def __init__(self, primary: Client) -> None:
        self._primary = primary
        self._entries: dict[tuple[str, str], kinds.ConfigEntry | None] = {}
        self._listed: set[str] = set()
        self.intentions: Sequence[Intention] = primary.intention.list()
        self.chain = ChainEntries.of(self.find)

    def find(self, kind: str, name: str) -> kinds.ConfigEntry | None:
        key = kind, go_lower(name)
        if key not in self._entries and kind not in self._listed:
            body = self._primary.config.get(kind, name)
            self._entries[key] = _decode(body) if body else None
        return self._entries.get(key)

    def get[EntryT: kinds.ConfigEntry](self, type_: type[EntryT], name: str) -> EntryT | None:
        entry = self.find(type_.KIND, name)
        return entry if isinstance(entry, type_) else None

    def all[EntryT: kinds.ConfigEntry](self, type_: type[EntryT]) -> list[EntryT]:
        if type_.KIND not in self._listed:
            for entry in map(_decode, self._primary.config.list(type_.KIND)):
                self._entries.setdefault((type_.KIND, go_lower(entry.name)), entry)
            self._listed.add(type_.KIND)
        return [entry for entry in self._entries.values() if isinstance(entry, type_)]

    def after(self, writes: Sequence[PlannedWrite]) -> StoredEntries:
        """Returns the entries as a plan would leave them. The intentions are the present ones."""
        planned = copy(self)
        planned._assume(writes)  # noqa: SLF001 - an instance of this class
        return planned

    def _assume(self, writes: Sequence[PlannedWrite]) -> None:
        self._entries = dict(self._entries)
        self._listed = set(self._listed)
        self.chain = ChainEntries.of(self.find)
        for write in writes:
            if isinstance(write, EntryChange):
                entry = write.entry.normalize()
                self._entries[entry.KIND, go_lower(entry.name)] = None if write.deletes else entry

    def allows_strangers(self, service: str) -> bool:
        """Returns True if a caller that no intention names may send the service some request."""
        return self._may_call("any_other", service)

    def lets_edge_call_all(self) -> bool:
        """Returns True if the edge may connect to a service that no intention names."""
        return self._may_call(EDGE_SERVICE, "any_other")

    def _may_call(self, source: str, destination: str) -> bool:
        result = self._primary.intention.check(
            source=source, destination=destination, requests=True
        )
        return access_in(result) is not CallAccess.DENIED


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
    """Sets the paths at which the edge may call a service. Without any, it deletes the intention.

    Other sources stay in both forms of intentions.
    """

    service: str
    paths: tuple[PathSet, ...]
    before: tuple[PathSet, ...]
    widened_for: str = ""
    """The service whose discovery chain widens an intention that was written for another one."""

    def describe(self) -> str:
        verb = "Create" if not self.before else "Change" if self.paths else "Delete"
        paths = self.paths or self.before
        shown = (row.value + ("*" if row.kind == "prefix" else "") for row in paths)
        scope = "" if paths == (ALL_PATHS,) else f" {', '.join(shown)}"
        return f"{verb} the intention {EDGE_SERVICE} => {self.service} (allow{scope})"

    def body(self) -> object:
        return None

    def has_arrived(self, client: Client, datacenter: str) -> bool:
        """Returns True if a datacenter admits these paths. Raises `ApiError`."""
        found = client.intention.get(source=EDGE_SERVICE, destination=self.service, dc=datacenter)
        return found is not None and _paths_of(found) == self.paths

    def apply(self, primary: Client) -> None:
        """Raises `CommandError`."""
        with error_prefix(f"Cannot change the intention {EDGE_SERVICE} => {self.service}"):
            present = primary.intention.get(source=EDGE_SERVICE, destination=self.service)
            if (admitted_paths(present) if present else ()) != self.before:
                raise CommandError("it was changed meanwhile. Repeat the command")
            cas = present.modify_index if present else 0
            if not self.paths:
                primary.intention.delete(source=EDGE_SERVICE, destination=self.service, cas=cas)
                return
            is_whole = self.paths == (ALL_PATHS,)
            primary.intention.put(
                source=EDGE_SERVICE,
                destination=self.service,
                cas=cas,
                description=AUTHOR,
                action="allow" if is_whole else None,
                permissions=None if is_whole else _permissions(self.paths),
            )


class DefaultDenial:
    """Denies the edge's calls to all services whose own intentions do not admit them."""

    def describe(self) -> str:
        return f"Create the intention {EDGE_SERVICE} => * (deny)"

    def body(self) -> object:
        return None

    def apply(self, primary: Client) -> None:
        """Raises `CommandError`."""
        with error_prefix(f"Cannot create the intention {EDGE_SERVICE} => *"):
            primary.intention.put(
                source=EDGE_SERVICE, destination=kinds.WILDCARD, description=AUTHOR, action="deny"
            )


def _permissions(admitted: Sequence[PathSet]) -> list[IntentionPermission]:
    """The final denial is needed where the default policy allows."""
    rules = [*(("allow", paths) for paths in admitted), ("deny", ALL_PATHS)]
    return [
        IntentionPermission.from_raw(
            {"Action": action, "HTTP": {f"Path{paths.kind.title()}": paths.value}}
        )
        for action, paths in rules
    ]


def admitted_paths(intention: Intention) -> tuple[PathSet, ...] | None:
    """Returns the paths of an intention as `IntentionChange` writes it, or None for any other."""
    is_plain = not (intention.source_peer or intention.source_datacenter or scope_of(intention))
    if not is_plain or (intention.source_name, intention.description) != (EDGE_SERVICE, AUTHOR):
        return None
    return _paths_of(intention)


def _paths_of(intention: Intention) -> tuple[PathSet, ...] | None:
    if not intention.permissions:
        return (ALL_PATHS,) if intention.action == "allow" else None
    paths = tuple(
        PathSet("exact" if http.path_exact else "prefix", http.path_exact or http.path_prefix)
        for permission in intention.permissions[:-1]
        if (http := permission.http)
    )
    return paths if paths and _permissions(paths) == intention.permissions else None


type PlannedWrite = EntryChange | IntentionChange | DefaultDenial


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
