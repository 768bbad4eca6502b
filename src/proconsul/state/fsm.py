"""Raft's state machine: the only writer of the store (`agent/consul/fsm`).

A log entry is a type byte and a request in msgpack. Results are Consul's; a command that the
state refuses yields a `StateError` *as its result*, since refusing is deterministic too. What
cannot be applied at all (unknown type, undecodable) raises `FsmError`: the server must stop
rather than diverge. Only types with `IGNORE_UNKNOWN_TYPE_FLAG` may be skipped.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator
from typing import Any

from proconsul.domain import federation as federation_domain
from proconsul.domain import kv as kv_domain
from proconsul.domain import session as session_domain
from proconsul.domain.base import decode
from proconsul.domain.catalog import DeregisterRequest
from proconsul.domain.commands import COMMAND_TYPES
from proconsul.domain.connect import CA_LEAF_INCREMENT_INDEX, CALeafRequest
from proconsul.domain.decode_steps import AT_ONCE_BYTES_MAX, decode_answer
from proconsul.domain.federation import FederationState, FederationStateRequest
from proconsul.domain.kv import KVSRequest, TombstoneRequest
from proconsul.domain.messages import IGNORE_UNKNOWN_TYPE_FLAG, MessageType
from proconsul.domain.session import SessionRequest
from proconsul.domain.txn import TxnRequest
from proconsul.state import (
    acl,
    catalog,
    config_entries,
    connect,
    coordinates,
    federation,
    intentions,
    kv,
    prepared_queries,
    restore,
    sessions,
    snapshot,
    txn,
)
from proconsul.state.chunking import Chunker
from proconsul.state.errors import FsmError, StateError
from proconsul.state.store import Store, set_autopilot
from proconsul.state.transaction import Transaction
from proconsul.util.errors import WireError
from proconsul.util.steps import Steps, run_to_completion
from proconsul.wire.msgpack_depth import cut_deep_values


class _TxnFailedError(Exception):
    """Carries a transaction's errors out of the write, which thereby is undone."""

    def __init__(self, outcome: txn.Outcome) -> None:
        super().__init__("transaction failed")
        self.outcome = outcome


class Fsm:
    """Applies commands to its `store`."""

    def __init__(self) -> None:
        self.store = Store()
        self._written = self.store
        """The store that commands change. It differs from `store` only during a rebuild."""
        self._chunker = Chunker()

    def apply(self, index: int, data: bytes, extensions: bytes = b"", term: int = 0) -> object:
        """Does the same as `apply_steps`, at once."""
        return run_to_completion(self.apply_steps(index, data, extensions, term))

    def apply_steps(
        self, index: int, data: bytes, extensions: bytes = b"", term: int = 0
    ) -> Steps[object]:
        """Applies one committed entry and returns its result, a `StateError` if it was refused.

        Readers see nothing of it until the last step. No other entry may be applied before that.
        `extensions` and `term` are the log entry's, for commands that a peer sent in chunks; all
        chunks but the last return None. Raises `FsmError` if the entry cannot be applied.
        """
        if extensions:
            whole = self._chunker.add(data, extensions, term)
            if whole is None:
                return None
            data = whole
        if not data:
            raise FsmError(f"log entry {index} is empty")
        number = data[0] & ~IGNORE_UNKNOWN_TYPE_FLAG
        if number not in _IN_STEPS and number not in _AT_ONCE:
            if data[0] & IGNORE_UNKNOWN_TYPE_FLAG:
                return None
            raise FsmError(f"log entry {index} has unknown type {number}: upgrade this server")
        try:
            request: Any
            if number != MessageType.KVS:
                data = data[:1] + cut_deep_values(data[1:])
            if (type_ := _REQUESTS.get(number)) is None:
                request = data[1:]
            elif len(data) <= AT_ONCE_BYTES_MAX:
                # The bytes are copied, since a row would keep a memoryview, which needs 300 bytes more.
                request = decode(data[1:], type_)
            else:
                request = yield from decode_answer(memoryview(data)[1:], type_)
            deletes_tree = type_ is KVSRequest and request.op == kv_domain.KV_DELETE_TREE
            if number in _AT_ONCE and not deletes_tree:
                return self._written.write(index, lambda tx: _AT_ONCE[number](tx, request))
            return (
                yield from self._written.write_steps(
                    index, lambda tx: _IN_STEPS[number](tx, request)
                )
            )
        except StateError as error:
            return error
        except _TxnFailedError as failed:
            return failed.outcome
        except WireError as error:
            raise FsmError(f"command of type {number}: {error}") from error

    def snapshot(self) -> Iterator[bytes]:
        """The state of this moment in pieces, encoded while iterated; later writes do not show."""
        return snapshot.dump(self._written.tables, self._written.index_rows(), self._chunker)

    def rebuild(self) -> Callable[[], None]:
        """Continues with an empty state. Readers see the old one until the returned function is called."""
        self._written, self._chunker = Store(), Chunker()

        def publish() -> None:
            self._written.tables.index = self._written.index_rows()
            self.store.replace_all(self._written.tables)
            self._written = self.store

        return publish

    def restore(self, pieces: Iterable[bytes]) -> None:
        """Replace the whole state. Raises `FsmError` and keeps the old one if it is damaged."""
        steps = self.restore_steps(pieces)
        while True:
            try:
                next(steps)
            except StopIteration as done:
                for _ in done.value():
                    pass
                return

    def restore_steps(
        self, pieces: Iterable[bytes]
    ) -> Generator[None, None, Callable[[], Iterator[None]]]:
        """Reads a snapshot beside the state. A step may be long, so run the steps on a worker thread.

        The generator returns a function that replaces the state by the snapshot. This function returns the
        steps in which the old state is freed. They may be run whenever there is time. Raises `FsmError` if
        the snapshot is damaged.
        """
        tables, chunker = yield from restore.load(pieces)

        def replace() -> Iterator[None]:
            old, self._chunker = self._written.tables, chunker
            self._written.replace_all(tables)
            return old.release()

        return replace


def _deregister(tx: Transaction, request: DeregisterRequest) -> Steps[None]:
    if request.service_id:
        return catalog.delete_service(tx, request.node, request.service_id)
    if request.check_id:
        return catalog.delete_check(tx, request.node, request.check_id)
    return catalog.delete_node(tx, request.node)


def _delete_tree(tx: Transaction, request: KVSRequest) -> Steps[None]:
    yield from kv.delete_tree(tx, request.dir_ent.key)


def _change_key(tx: Transaction, request: KVSRequest) -> bool | None:
    entry = request.dir_ent
    match request.op:
        case kv_domain.KV_SET:
            kv.set_entry(tx, entry)
            return None
        case kv_domain.KV_DELETE:
            kv.delete(tx, entry.key)
            return None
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


def _session(tx: Transaction, request: SessionRequest) -> Steps[str | None]:
    match request.op:
        case session_domain.SESSION_CREATE:
            return sessions.create(tx, request.session)
        case session_domain.SESSION_DESTROY:
            yield from sessions.destroy(tx, [request.session.id])
            return None
        case _:
            raise StateError(f"Invalid Session operation '{request.op}'")


def _tombstone(tx: Transaction, request: TombstoneRequest) -> Steps[None]:
    if request.op != "reap":
        raise StateError(f"Invalid Tombstone operation '{request.op}'")
    return kv.reap_tombstones(tx, request.reap_index)


def _txn(tx: Transaction, request: TxnRequest) -> Steps[txn.Outcome]:
    outcome = yield from txn.apply(tx, request.ops or [])
    if outcome.errors:
        raise _TxnFailedError(outcome)
    return outcome


def _ca_leaf(tx: Transaction, request: CALeafRequest) -> int:
    if request.op != CA_LEAF_INCREMENT_INDEX:
        raise StateError(f"Invalid CA operation '{request.op}'")
    # Consul means to raise an index of the table here, and never commits it.
    return tx.index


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


_REQUESTS: dict[int, Any] = {
    number: COMMAND_TYPES[number]
    for number in (
        MessageType.REGISTER, MessageType.DEREGISTER, MessageType.KVS, MessageType.SESSION,
        MessageType.TOMBSTONE, MessageType.TXN, MessageType.COORDINATE_BATCH_UPDATE, MessageType.AUTOPILOT,
        MessageType.CONNECT_CA, MessageType.CONNECT_CA_LEAF, MessageType.FEDERATION_STATE,
    )
}  # fmt: skip
"""These commands are decoded before they are applied, in steps if they are large. The handlers of the others
get the bytes, because they keep the fields that our structs lack."""
_IN_STEPS: dict[int, Callable[[Transaction, Any], Steps[Any]]] = {
    MessageType.REGISTER: catalog.ensure_registration,
    MessageType.DEREGISTER: _deregister,
    MessageType.KVS: _delete_tree,
    MessageType.SESSION: _session,
    MessageType.TOMBSTONE: _tombstone,
    MessageType.TXN: _txn,
    MessageType.CONFIG_ENTRY: config_entries.apply,
    MessageType.SERVICE_INTENTIONS: config_entries.apply,
    MessageType.PREPARED_QUERY: prepared_queries.apply,
    **acl.COMMANDS_IN_STEPS,
}
"""The commands that may read or change many rows."""
_AT_ONCE: dict[int, Callable[[Transaction, Any], Any]] = {
    MessageType.KVS: _change_key,
    MessageType.COORDINATE_BATCH_UPDATE: coordinates.batch_update,
    MessageType.AUTOPILOT: set_autopilot,
    MessageType.CONNECT_CA: connect.apply,
    MessageType.CONNECT_CA_LEAF: _ca_leaf,
    MessageType.FEDERATION_STATE: _federation_state,
    MessageType.INTENTION: intentions.apply,
    **acl.COMMANDS,
}
