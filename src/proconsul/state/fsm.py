"""Raft's state machine: the only writer of the store (`agent/consul/fsm`).

A log entry is a type byte and a request in msgpack. Results are Consul's; a command that the
state refuses yields a `StateError` *as its result*, since refusing is deterministic too. What
cannot be applied at all (unknown type, undecodable) raises `FsmError`: the server must stop
rather than diverge. Only types with `IGNORE_UNKNOWN_TYPE_FLAG` may be skipped.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Any

from proconsul.compat.releases import CONSUL_1_16, Release
from proconsul.compat.rules import RULES_1_8
from proconsul.domain.base import bytes_of, decode
from proconsul.domain.catalog.types import DeregisterRequest
from proconsul.domain.federation import states as federation_domain
from proconsul.domain.federation.states import FederationState, FederationStateRequest
from proconsul.domain.kv import session as session_domain
from proconsul.domain.kv import types as kv_domain
from proconsul.domain.kv.session import SessionRequest
from proconsul.domain.kv.txn import TxnRequest
from proconsul.domain.kv.types import KVSRequest, TombstoneRequest
from proconsul.domain.log.commands import decode_command
from proconsul.domain.log.guard import Guard
from proconsul.domain.log.messages import IGNORE_UNKNOWN_TYPE_FLAG, MessageType, explain_type
from proconsul.domain.mesh.ca.types import CA_LEAF_INCREMENT_INDEX, CALeafRequest
from proconsul.domain.system_metadata import SystemMetadataRequest
from proconsul.state import (
    acl,
    batch,
    config_entries,
    connect,
    coordinates,
    directories,
    federation,
    gateways,
    intention_migration,
    intentions,
    kept,
    kv,
    peerings,
    prepared_queries,
    records,
    restore,
    sessions,
    shared_keys,
    snapshot,
    system_metadata,
    txn,
    virtual_ips,
)
from proconsul.state.catalog import checks, nodes, services
from proconsul.state.chunking import ChunkAssembler
from proconsul.state.errors import FsmError, StateError
from proconsul.state.store import Store, set_autopilot
from proconsul.state.tables import GUARDED_COMMANDS
from proconsul.state.transaction import Transaction
from proconsul.util.errors import WireError
from proconsul.wire.msgpack_depth import cut_deep_values

_CHECKPOINT = (0xAFD1F9D60392A503).to_bytes(8, "little")
"""Extensions that begin like this hold a checksum for Consul's log verifier, and not a chunk's header."""


class _TxnFailedError(Exception):
    """Carries a transaction's errors out of the write, which thereby is undone."""

    def __init__(self, outcome: txn.TxnOutcome) -> None:
        super().__init__("transaction failed")
        self.outcome = outcome


class Fsm:
    """Applies commands to its `store`."""

    def __init__(self) -> None:
        self.store = Store()
        self._written = self.store
        """The store that commands change. It differs from `store` only during a rebuild."""
        self._chunker = ChunkAssembler()

    def apply(self, index: int, data: bytes, extensions: bytes = b"", term: int = 0) -> object:
        """Applies one committed entry and returns its result, a `StateError` if it was refused.

        `extensions` and `term` are the log entry's, for commands that a peer sent in chunks; all
        chunks but the last return None. Raises `FsmError` or `NewerDataError` if it cannot be applied.
        """
        if extensions and not extensions.startswith(_CHECKPOINT):
            whole = self._chunker.add(data, extensions, term)
            if whole is None:
                return None
            data = whole
        if not data:
            raise FsmError(f"log entry {index} is empty")
        number = data[0] & ~IGNORE_UNKNOWN_TYPE_FLAG
        if (command := _COMMANDS.get(number)) is None:
            if data[0] & IGNORE_UNKNOWN_TYPE_FLAG:
                return None
            raise FsmError(f"log entry {index} has unknown type {number}: {explain_type(number)}")
        try:
            # The bytes are copied, since a row would keep a memoryview, which needs 300 bytes more.
            body = data[1:] if number in _VERBATIM else cut_deep_values(data[1:])
            request: Any = decode_command(number, body) if number in _DECODED else body
            if number in _IN_PARTS:
                if (parts := self._chunker.add_part(body, request, term)) is None:
                    return None
                request = [decode_command(number, part) for part in parts]
            is_coordinate = number == MessageType.COORDINATE_BATCH_UPDATE
            if not is_coordinate and not records.is_about_snapshots(request):
                self._written.data_changes += 1
            result = self._written.write(index, lambda tx: command(tx, request))
        except StateError as error:
            return error
        except _TxnFailedError as failed:
            return failed.outcome
        except WireError as error:
            raise FsmError(f"command of type {number}: {error}") from error
        return self.apply(index, result, term=term) if command is _open_guard else result

    def snapshot(self, reader: Release = CONSUL_1_16) -> Iterator[bytes]:
        """The current state in chunks, encoded while iterated; later writes do not show.

        We restore all of it. What `reader` would misread is hidden from Consul.
        """
        written = self._written
        return snapshot.dump(written.tables, written.index_rows(), self._chunker, reader)

    def rebuild(self) -> Callable[[], None]:
        """Continues with an empty state. Readers see the old one until the returned function is called."""
        self._written = Store()
        self._chunker = ChunkAssembler()

        def publish() -> None:
            self._written.tables.index = self._written.index_rows()
            self.store.replace_all(self._written.tables)
            self._written = self.store

        return publish

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the whole state. Raises `FsmError` and keeps the old one if it is damaged."""
        self.load(chunks)()

    def load(self, chunks: Iterable[bytes]) -> Callable[[], None]:
        """Reads a snapshot into new tables, and returns a function that replaces the state by them.

        Reading does not use the present state, so a worker thread may do it. Raises `FsmError` if the
        snapshot is damaged.
        """
        tables, chunker = restore.load(chunks)

        def replace() -> None:
            self._chunker = chunker
            self._written.replace_all(tables)

        return replace


def _open_guard(tx: Transaction, body: bytes) -> bytes:
    """Returns the enclosed command. Raises `NewerDataError`."""
    guard = decode(body, Guard)
    tx.t.needed |= guard.check()
    tx.bump(GUARDED_COMMANDS)
    tx.touch(GUARDED_COMMANDS)
    return bytes_of(guard.command)


def _deregister(tx: Transaction, request: DeregisterRequest) -> None:
    tx = tx.for_peer(request.peer_name)
    if request.service_id:
        services.delete_services(tx, request.node, [request.service_id])
        checks.refuse_misspelled(tx)
    elif request.check_id:
        checks.delete_check(tx, request.node, request.check_id)
    else:
        nodes.delete_node(tx, request.node)


def _change_key(tx: Transaction, request: KVSRequest) -> bool | None:
    entry = request.dir_ent
    if tx.t.shared_prefixes:
        shared_keys.refuse_write_to_copy(tx.t, request.op, entry.key)
    match request.op:
        case kv_domain.KV_SET:
            kv.set_entry(tx, entry)
        case kv_domain.KV_DELETE:
            kv.delete(tx, entry.key)
        case kv_domain.KV_DELETE_TREE:
            kv.delete_tree(tx, entry.key)
        case kv_domain.KV_DELETE_CAS:
            return kv.delete_cas(tx, entry.key, entry.modify_index)
        case kv_domain.KV_CAS:
            return kv.set_cas(tx, entry) is not None
        case kv_domain.KV_LOCK:
            return kv.lock(tx, entry) is not None
        case kv_domain.KV_UNLOCK:
            return kv.unlock(tx, entry) is not None
        case _:
            raise StateError(f"Invalid KVS operation '{request.op}'")
    return None


def _session(tx: Transaction, request: SessionRequest) -> str | None:
    match request.op:
        case session_domain.SESSION_CREATE:
            session_id = sessions.create(tx, request.session)
            checks.pass_session_checks(tx, request.session)
            return session_id
        case session_domain.SESSION_DESTROY:
            checks.fail_session_checks(tx, sessions.destroy(tx, [request.session.id]))
            return None
        case _:
            raise StateError(f"Invalid Session operation '{request.op}'")


def _tombstone(tx: Transaction, request: TombstoneRequest) -> None:
    if request.op != "reap":
        raise StateError(f"Invalid Tombstone operation '{request.op}'")
    kv.reap_tombstones(tx, request.reap_index)


def _txn(tx: Transaction, request: TxnRequest) -> txn.TxnOutcome:
    outcome = txn.apply(tx, request.ops or [])
    if outcome.errors:
        raise _TxnFailedError(outcome)
    checks.refuse_misspelled(tx)
    return outcome


def _ca_leaf(tx: Transaction, request: CALeafRequest) -> int:
    if request.op != CA_LEAF_INCREMENT_INDEX:
        raise StateError(f"Invalid CA operation '{request.op}'")
    # Consul means to raise an index of the table here, and never commits it.
    return tx.index


def _system_metadata(tx: Transaction, request: SystemMetadataRequest) -> object:
    rules = tx.t.rules
    network = tx.t.virtual_network
    result = system_metadata.apply(tx, request)
    if tx.t.virtual_network != network:
        virtual_ips.move_to_range(tx)
        services.retag_all(tx)
    if rules is RULES_1_8 and tx.t.rules is not rules:
        connect.adopt_current_rules(tx)
        gateways.mark_destinations(tx)
    return result


def _federation_state(tx: Transaction, request: FederationStateRequest) -> bool | None:
    state = request.state or FederationState()
    match request.op:
        case federation_domain.FEDERATION_UPSERT:
            federation.upsert(tx, state)
            return True
        case federation_domain.FEDERATION_DELETE:
            federation.delete(tx, state.datacenter)
            return None
        case _:
            raise StateError(f"invalid federation state operation type: {request.op}")


_DECODED = frozenset({
    MessageType.REGISTER, MessageType.DEREGISTER, MessageType.KVS, MessageType.SESSION,
    MessageType.TOMBSTONE, MessageType.TXN, MessageType.COORDINATE_BATCH_UPDATE, MessageType.AUTOPILOT,
    MessageType.CONNECT_CA, MessageType.CONNECT_CA_LEAF, MessageType.FEDERATION_STATE,
    MessageType.UPDATE_VIRTUAL_IP, MessageType.RECORD, MessageType.SYSTEM_METADATA, MessageType.KEY_COPY,
    MessageType.ENTRY_TRANSACTION, MessageType.BATCH, *peerings.COMMANDS,
})  # fmt: skip
"""These commands are decoded before they are applied. The handlers of the others
get the bytes, because they keep the fields that our structs lack."""
_COMMANDS: dict[int, Callable[[Transaction, Any], Any]] = {
    MessageType.REGISTER: nodes.ensure_registration,
    MessageType.DEREGISTER: _deregister,
    MessageType.SESSION: _session,
    MessageType.TOMBSTONE: _tombstone,
    MessageType.TXN: _txn,
    MessageType.CONFIG_ENTRY: intention_migration.apply_entry,
    MessageType.SERVICE_INTENTIONS: config_entries.apply,
    MessageType.ENTRY_TRANSACTION: directories.apply,
    MessageType.PREPARED_QUERY: prepared_queries.apply,
    MessageType.KVS: _change_key,
    MessageType.KEY_COPY: shared_keys.apply,
    MessageType.BATCH: batch.apply,
    MessageType.COORDINATE_BATCH_UPDATE: coordinates.batch_update,
    MessageType.AUTOPILOT: set_autopilot,
    MessageType.CONNECT_CA: connect.apply,
    MessageType.CONNECT_CA_LEAF: _ca_leaf,
    MessageType.FEDERATION_STATE: _federation_state,
    MessageType.INTENTION: intentions.apply,
    MessageType.SYSTEM_METADATA: _system_metadata,
    MessageType.RECORD: system_metadata.compare_and_set,
    MessageType.UPDATE_VIRTUAL_IP: virtual_ips.assign_manual,
    MessageType.GUARD: _open_guard,
    **acl.COMMANDS,
    **peerings.COMMANDS,
    MessageType.RESOURCE_OPERATION: kept.apply_resource,
    MessageType.CENSUS: lambda _tx, _body: None,  # usage figures for HashiCorp's licensing
    MessageType.FEATURE_GATES: lambda _tx, _body: None,  # switches for experiments that we lack
}
_IN_PARTS = frozenset({MessageType.KEY_COPY, MessageType.BATCH})
"""The handlers of these commands get all their parts, once the last one is here."""
_VERBATIM = frozenset(
    {MessageType.KVS, *_IN_PARTS, MessageType.RESOURCE_OPERATION, *peerings.COMMANDS}
)
"""These commands are protobuf, or have no nested values."""
