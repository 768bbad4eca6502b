"""Reads the logs and snapshots of fixtures, and finds the records, message types and capabilities in them."""

from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, field
from itertools import chain, islice
from pathlib import Path
from typing import Any

from msgspec import Struct

from proconsul.compat.capabilities import Capability
from proconsul.domain.base import bytes_of, decode
from proconsul.domain.fields import declared_fields
from proconsul.domain.log.batch import BatchPart
from proconsul.domain.log.commands import COMMAND_NEEDS, COMMAND_TYPES, decode_command
from proconsul.domain.log.guard import Guard
from proconsul.domain.log.messages import IGNORE_UNKNOWN_TYPE_FLAG, MessageType
from proconsul.domain.mesh.ca.types import CAConfiguration, CAConsulProviderState
from proconsul.domain.mesh.ca.vault_config import VAULT, auth_params
from proconsul.domain.mesh.config_entries.kinds import ENTRY_TYPES, SERVICE_INTENTIONS
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest, open_request
from proconsul.domain.system_metadata import Record, SystemMetadataEntry
from proconsul.raft import loading
from proconsul.raft.snapshots import FileSnapshotStore
from proconsul.raft.store import LmdbStore
from proconsul.state.intention_migration import original_record
from proconsul.state.restore import row_type_of, split_records
from proconsul.wire.raft import LogType
from tests.support.release_sites.names import Stored, records


@dataclass(frozen=True)
class RaftFiles:
    """The content of a server's directory `raft`."""

    state: bytes
    """The newest snapshot, or b"" without one."""
    state_index: int
    commands: list[Any]
    """All commands in the log, including those that the snapshot has too."""
    is_whole: bool
    """True if the log begins with the index 1."""

    @classmethod
    def read(cls, data: Path) -> RaftFiles:
        snapshots = FileSnapshotStore(data / "raft")
        state = b""
        with closing(LmdbStore(data / "raft")) as store:
            snapshot, _, _ = loading.load(store, snapshots)
            first = store.first_index()
            entries = [store.get(index) for index in range(first, store.last_index() + 1)]
        if snapshot:
            with snapshots.open(snapshot) as reader:
                state = reader.read()
        commands = [entry for entry in entries if entry and entry.type is LogType.COMMAND]
        return cls(state, snapshot.meta.index if snapshot else 0, commands, first == 1)


def rows_of(state: bytes) -> list[bytes]:
    """Returns the records of a snapshot with their type bytes, without the wrappers for Consul."""
    stored = islice(chain.from_iterable(split_records([state])), 1, None) if state else ()
    return list(filter(None, map(original_record, stored)))


@dataclass
class Contents:
    """All that some logs and snapshots have."""

    types: set[MessageType] = field(default_factory=set)
    capabilities: Capability = Capability.NONE
    """Those that a command, a kind, a field in use or a combination of rows needs."""
    rows: dict[tuple[str, str], None] = field(default_factory=dict)
    """Each key and value that a row of a record has had, in order."""
    messages: set[bytes] = field(default_factory=set)

    def add_server(self, directory: Path) -> None:
        raft = RaftFiles.read(directory / "data")
        for entry in raft.commands:
            self._add(entry.data, is_command=True)
        saved = [path.read_bytes() for path in directory.glob("state.bin")]
        for rows in map(rows_of, (raft.state, *saved)):
            self.capabilities |= _needs_of_intentions(rows)
            for row in rows:
                self._add(row, is_command=False)

    def values_of(self, record: Record[Any]) -> list[str]:
        own = record.key()
        prefix = own if own.endswith(":") else f"{own}:"
        return [value for key, value in self.rows if key == own or key.startswith(prefix)]

    def stored(self) -> set[Stored]:
        present = [record for record in records() if self.values_of(record)]
        for record in present:
            for value in self.values_of(record):
                self._visit(record.decode(value))
        return {*present, *self.types, *self.capabilities}

    def _add(self, message: bytes, *, is_command: bool) -> None:
        if message in self.messages:
            return
        self.messages.add(message)
        type_ = MessageType(message[0] & ~IGNORE_UNKNOWN_TYPE_FLAG)
        body = message[1:]
        self.types.add(type_)
        if type_ in COMMAND_NEEDS:
            self.capabilities |= COMMAND_NEEDS[type_].needs
        if type_ is MessageType.GUARD:
            guard = decode(body, Guard)
            self.capabilities |= guard.check()
            if enclosed := bytes_of(guard.command):
                self._add(enclosed, is_command=True)
        elif COMMAND_TYPES.get(type_) is ConfigEntryRequest:
            _, kind, entry = open_request(body)
            if kind in ENTRY_TYPES:
                self._visit(decode(entry, ENTRY_TYPES[kind]))
            else:
                self.capabilities |= Capability.OPAQUE_ENTRIES
        elif is_command and type_ in COMMAND_TYPES:
            self._visit(decode_command(type_, body))
        elif not is_command and type_ is MessageType.SYSTEM_METADATA:
            self._visit(decode(body, SystemMetadataEntry))
        elif not is_command and (row_type := row_type_of(type_)):
            self._visit(decode(body, row_type))

    def _visit(self, value: Any) -> None:
        for struct in _structs_in(value):
            self.capabilities |= getattr(struct, "NEEDS", Capability.NONE)
            for declared in declared_fields(type(struct)):
                item = getattr(struct, declared.name)
                if declared.needs and item and item != declared.default:
                    self.capabilities |= declared.needs
            match struct:
                case SystemMetadataEntry(key=key, value=text) if text:
                    self.rows[key, text] = None
                case CAConsulProviderState(in_vault=True):
                    self.capabilities |= Capability.VAULT_KEY_REFERENCES
                case CAConfiguration(provider=provider, config=config) if provider == VAULT:
                    if "username" in auth_params(config or {}):
                        self.capabilities |= Capability.VAULT_AUTH_METHODS
                case CAConsulProviderState(id=key, root_cert=text) if text:
                    self.rows[key, text] = None
                case BatchPart(commands=commands):
                    for command in commands or ():
                        self._add(bytes_of(command), is_command=True)


def _needs_of_intentions(rows: list[bytes]) -> Capability:
    """Returns what one snapshot needs for its unmigrated intentions, alone or beside entries."""
    if not any(row[0] == MessageType.INTENTION for row in rows):
        return Capability.NONE
    kinds = {open_request(row[1:])[1] for row in rows if row[0] == MessageType.CONFIG_ENTRY}
    if SERVICE_INTENTIONS in kinds:
        return Capability.LEGACY_INTENTIONS | Capability.MIXED_INTENTIONS
    return Capability.LEGACY_INTENTIONS


def _structs_in(value: Any) -> Iterator[Struct]:
    pending = [value]
    while pending:
        item = pending.pop()
        if isinstance(item, Struct):
            yield item
            pending += (getattr(item, name) for name in item.__struct_fields__)
        elif isinstance(item, list | tuple | dict):
            pending += item.values() if isinstance(item, dict) else item
