"""Restores snapshots, ours and Consul's (`agent/consul/fsm/snapshot_oss.go`).

A worker thread fills new tables, while the server continues to serve the old ones. A million keys must take
no more than a second or two, so keys have a faster path than other rows.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import islice
from typing import Any

import msgpack
import msgspec

from proconsul.domain.acl.legacy import ACL, ACLBootstrap, token_of
from proconsul.domain.base import encode
from proconsul.domain.catalog.coordinate import NodeCoordinate
from proconsul.domain.catalog.types import RegisterRequest
from proconsul.domain.codec.decoding import BATCH_BYTES, decode_large
from proconsul.domain.federation.states import FederationStateRequest
from proconsul.domain.kv.session import Session
from proconsul.domain.kv.types import DirEntry
from proconsul.domain.log.guard import Guard
from proconsul.domain.log.messages import MessageType, explain_type
from proconsul.domain.mesh.ca.types import CAConfiguration, CAConsulProviderState, CARoot
from proconsul.domain.mesh.config_entries.messages import wrapped_parts
from proconsul.domain.mesh.virtual_ips import FreeVirtualIP, ServiceVirtualIP
from proconsul.domain.operator.types import AutopilotConfig
from proconsul.state import (
    config_entries,
    connect,
    coordinates,
    derived,
    federation,
    kept,
    kv,
    peerings,
    sessions,
    virtual_ips,
)
from proconsul.state.acl import BOOTSTRAP
from proconsul.state.catalog import nodes
from proconsul.state.catalog.indexes import restore_indexes
from proconsul.state.chunking import ChunkAssembler
from proconsul.state.errors import FsmError, StateError
from proconsul.state.intention_migration import original_record
from proconsul.state.snapshot import IndexEntry, SnapshotHeader
from proconsul.state.table import TABLES, TOKENS
from proconsul.state.tables import (
    CA_PROVIDER,
    CA_ROOTS,
    COORDINATES,
    FEDERATION_STATES,
    KVS,
    SESSIONS,
    Tables,
)
from proconsul.state.transaction import Transaction
from proconsul.util.errors import NewerDataError, WireError
from proconsul.util.gocase import go_lower
from proconsul.util.nesting import MAP_VALUES_MIN, VALUES_MAX
from proconsul.wire.msgpack_depth import cut_deep_values, limit_values

_BATCH_RECORDS = 1024
"""The records of one transaction. This bounds its undo log."""
ROW_VALUES_MAX = 8 * VALUES_MAX
"""The limit for a row in a user's snapshot. Rows exceed one request only by growing, as intentions do."""
_PROTOBUF_BYTES_MAX = 4 * ROW_VALUES_MAX
"""Protobuf's values cannot be counted without decoding them. Real rows have a few certificates."""
_KEY_OVERHEAD_BYTES = 280
"""A loaded key needs this much more memory than its record. Measured are 290 to 300 bytes."""

type MemoryCheck = Callable[[int, int, int], None]
"""Raises unless the next chunk fits. It gets the bytes of that chunk, of the unfinished records including it,
and of all keys so far once they are loaded."""


def load(chunks: Iterable[bytes]) -> tuple[Tables, ChunkAssembler]:
    """Reads a snapshot into new tables.

    Raises `FsmError` if it is damaged, truncated or has a record of unknown type.
    """
    try:
        return _load(filter(None, split_records(chunks)))
    except (WireError, StateError) as error:
        problem = f"snapshot cannot be restored: {error}"
    except (FsmError, NewerDataError) as error:
        problem = str(error)
    raise FsmError(problem)  # without the original traceback, which refers to all rows


def _load(batches: Iterator[list[bytes]]) -> tuple[Tables, ChunkAssembler]:
    tables = Tables()
    chunker = ChunkAssembler()
    index = decode_large(next(batches)[0], SnapshotHeader).last_index
    entries: list[bytes] = []
    indexes: dict[str, int] = {}
    derived_records: list[memoryview] = []
    for records in batches:
        tx = Transaction(tables, index, preserve=True)
        _keys(tx, [record for record in records if record[0] == MessageType.KVS])
        others = (record for record in records if record[0] != MessageType.KVS)
        for record in filter(None, map(original_record, others)):
            if record[0] == MessageType.CONFIG_ENTRY:
                entries.append(record)  # their effect depends on the system metadata, which follows
            elif record[0] == MessageType.INDEX:
                row = decode_large(memoryview(cut_deep_values(record))[1:], IndexEntry)
                indexes[go_lower(row.key)] = row.value
            elif record[0] == MessageType.CHUNKING_STATE:
                body = memoryview(cut_deep_values(record))[1:]
                chunker.load(body)
                derived_records.append(body)
            else:
                _restore(tx, record[0], memoryview(cut_deep_values(record))[1:])
    for record in entries:
        tx = Transaction(tables, index, preserve=True)
        config_entries.restore(tx, memoryview(cut_deep_values(record))[1:])
    derived.restore(Transaction(tables, index), derived_records)
    restore_indexes(Transaction(tables, index), indexes)
    return tables, chunker


def split_supplied(
    chunks: Iterable[bytes], check_memory: MemoryCheck | None
) -> Iterator[list[bytes]]:
    """Does the same as `split_records` for a user's file, in which a few bytes may expand to a huge row.

    A server's own snapshots and its leader's have no limit, since it must load whatever was committed.
    """
    unfinished_bytes = key_bytes = 0

    def admitted() -> Iterator[bytes]:
        nonlocal unfinished_bytes
        for chunk in chunks:
            unfinished_bytes += len(chunk)
            if check_memory:
                check_memory(len(chunk), unfinished_bytes, key_bytes)
            yield chunk

    for records in split_records(admitted(), partial(limit_values, values_max=ROW_VALUES_MAX)):
        unfinished_bytes -= sum(map(len, records))
        for record in records:
            if record[0] == MessageType.KVS:
                key_bytes += len(record) + _KEY_OVERHEAD_BYTES
            if len(record) * MAP_VALUES_MIN > ROW_VALUES_MAX:
                _limit_wrapped(record)
        yield records


def _limit_wrapped(record: bytes) -> None:
    """Applies the limit to values that a record has inside a byte field. Raises `WireError`."""
    if record[0] == MessageType.SYSTEM_METADATA:
        record = original_record(record)
        limit_values(record, ROW_VALUES_MAX)
    if record[0] == MessageType.CONFIG_ENTRY:
        for part in wrapped_parts(record[1:]):
            limit_values(part, ROW_VALUES_MAX)
    elif record[0] in peerings.ROW_TYPES and len(record) > _PROTOBUF_BYTES_MAX:
        raise WireError(f"a peering has more than {_PROTOBUF_BYTES_MAX} bytes, which is the limit")


def split_records(
    chunks: Iterable[bytes], check: Callable[[bytes], None] | None = None
) -> Iterator[list[bytes]]:
    """Yields the header alone, and then groups of records, each a type byte and a value.

    A type byte is also a msgpack number, so a snapshot is a sequence of values that one pass can split.
    A group may be empty. `check` sees each record before anything decodes it.
    """
    unpacker = msgpack.Unpacker(max_buffer_size=0)
    skip = unpacker.skip
    tell = unpacker.tell
    begun: list[bytes] = []  # the parts of the next record that were in earlier chunks
    offset = record_offset = 0  # where the chunk and the next record begin in the snapshot
    chunks = iter(chunks)
    for chunk in chunks:
        unpacker.feed(chunk)
        start = 0
        records: list[bytes] = []
        try:
            while start < len(chunk):
                is_header = not record_offset
                if not is_header and not begun:
                    if chunk[start] > _TYPE_MAX:
                        yield records  # an unknown record among them may be the cause
                        raise _unknown_type(chunk[start])
                    skip()
                skip()
                record_offset = tell()
                record = chunk[start : record_offset - offset]
                start = record_offset - offset
                if begun:
                    record = b"".join((*begun, record))
                    begun = []
                if check:
                    check(record)
                records.append(record)
                if is_header or len(records) == _BATCH_RECORDS:
                    yield records
                    records = []
        except msgpack.OutOfData:
            begun.append(chunk[start:])
            if check and len(begun).bit_count() == 1:  # each time that their number has doubled
                check(b"".join(begun))
        except msgpack.StackError:
            if not record_offset:
                raise WireError("the header is nested too deeply") from None
            yield records
            rest = b"".join((*begun, chunk[start:], *chunks))
            if check:
                check(rest)
            rest = cut_deep_values(rest)
            yield from islice(split_records((encode(SnapshotHeader()), rest)), 1, None)
            return
        except (ValueError, TypeError, OverflowError, RecursionError) as error:
            raise WireError(f"malformed msgpack: {str(error)[:160]}") from error
        yield records
        offset += len(chunk)
    if begun or not record_offset:
        raise FsmError("snapshot is truncated")


_TYPE_MAX = 0x7F
"""Beyond, a type byte is not a msgpack number of one byte."""
_decode_entry = msgspec.msgpack.Decoder(DirEntry).decode


def _keys(tx: Transaction, records: list[bytes]) -> None:
    """Inserts rows of the key-value store together, which is much faster than one by one."""
    rows: dict[str, DirEntry] = {}
    for record in records:
        try:
            row = _decode_entry(record[1:]) if len(record) <= BATCH_BYTES else None
        except msgspec.MsgspecError:
            row = None
        if row is None:
            row = decode_large(memoryview(record)[1:], DirEntry)
        rows[row.key] = row
    if rows:
        tx.raise_to(KVS, max(row.modify_index for row in rows.values()))
    if tx.t.locks or any(row.session for row in rows.values()):
        for row in [row for key, row in rows.items() if row.session or key in tx.t.locks]:
            kv.note_lock(tx, row.key, row.session)
    tx.t.kvs.extend(rows)


def _restore(tx: Transaction, number: int, body: memoryview) -> None:
    try:
        type_ = MessageType(number)
    except ValueError:
        raise _unknown_type(number) from None
    if type_ in _ROWS:
        row_type, insert = _ROWS[type_]
        insert(tx, decode_large(body, row_type))
    elif type_ is MessageType.COORDINATE_BATCH_UPDATE:
        rows = decode_large(body, list[NodeCoordinate])
        for row in rows:
            coordinates.insert(tx, row)
        tx.raise_to(COORDINATES, tx.index)
    elif type_ in TABLES:
        TABLES[type_].restore(tx, body)
    elif type_ is MessageType.GUARD:
        tx.t.needed = decode_large(body, Guard).check()
    elif type_ in peerings.ROW_TYPES:
        peerings.restore(tx, type_, body)
    elif type_ in kept.TYPES:
        kept.restore(tx, type_, body)
    else:
        raise FsmError(
            f"snapshot has a record of type {number} ({type_.name}), which cannot be restored"
        )


def row_type_of(number: int) -> Any:
    """Returns the struct of a type of record whose unknown fields a restore drops, or None."""
    return _ROWS[number][0] if number in _ROWS else None


def _unknown_type(number: int) -> FsmError:
    cause = "the snapshot is damaged" if number > _TYPE_MAX else explain_type(number)
    return FsmError(f"Unrecognized msg type {number}: {cause}")


def _tombstone(tx: Transaction, row: DirEntry) -> None:
    kv.add_tombstone(tx, row.key, row.modify_index)


def _session(tx: Transaction, row: Session) -> None:
    sessions.insert(tx, row)
    tx.raise_to(SESSIONS, row.modify_index)


def _legacy_token(tx: Transaction, row: ACL) -> None:
    TOKENS.insert(tx, token_of(row))


def _legacy_bootstrap(tx: Transaction, row: ACLBootstrap) -> None:
    tx.bump(BOOTSTRAP, row.modify_index)


def _autopilot(tx: Transaction, row: AutopilotConfig) -> None:
    tx.put(tx.t.autopilot, "", row)


def _ca_root(tx: Transaction, row: CARoot) -> None:
    connect.insert_root(tx, row)
    tx.raise_to(CA_ROOTS, row.modify_index)


def _ca_provider(tx: Transaction, row: CAConsulProviderState) -> None:
    connect.insert_provider_state(tx, row)
    tx.raise_to(CA_PROVIDER, row.modify_index)


def _federation(tx: Transaction, request: FederationStateRequest) -> None:
    if (row := request.state) is None:
        raise FsmError("snapshot has an empty federation state")
    federation.insert(tx, row)
    tx.raise_to(FEDERATION_STATES, row.modify_index)


_ROWS: dict[int, tuple[type, Callable[[Transaction, Any], None]]] = {
    MessageType.REGISTER: (RegisterRequest, nodes.ensure_registration),
    MessageType.TOMBSTONE: (DirEntry, _tombstone),
    MessageType.SESSION: (Session, _session),
    MessageType.AUTOPILOT: (AutopilotConfig, _autopilot),
    MessageType.CONNECT_CA: (CARoot, _ca_root),
    MessageType.CONNECT_CA_PROVIDER_STATE: (CAConsulProviderState, _ca_provider),
    MessageType.CONNECT_CA_CONFIG: (CAConfiguration, connect.restore_config),
    MessageType.FEDERATION_STATE: (FederationStateRequest, _federation),
    MessageType.SERVICE_VIRTUAL_IP: (ServiceVirtualIP, virtual_ips.restore),
    MessageType.FREE_VIRTUAL_IP: (FreeVirtualIP, virtual_ips.restore_free),
    MessageType.ACL: (ACL, _legacy_token),
    MessageType.ACL_BOOTSTRAP: (ACLBootstrap, _legacy_bootstrap),
}
"""Maps each record type that holds one row to the row's class and its insert function."""
