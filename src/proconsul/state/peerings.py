"""The tables of peerings, their secrets and their trust bundles (`agent/consul/state/peering.go`).

The imported catalogs are in `Tables.imported`, and `state.exports` computes what peers may see.
"""

from collections.abc import Callable, Hashable, Iterator
from typing import Any

from msgspec import UNSET
from msgspec.structs import replace

from proconsul.domain.base import GoStruct, bytes_of
from proconsul.domain.log.messages import MessageType
from proconsul.domain.peering import types as p
from proconsul.state.errors import StateError
from proconsul.state.keys import require_uuid, uuid_key
from proconsul.state.tables import PEERINGS, TRUST_BUNDLES, Tables
from proconsul.state.transaction import Transaction
from proconsul.state.watch import QueryResult, Watch, WatchRegistry
from proconsul.util.gocase import go_lower
from proconsul.util.goquote import go_quote as quote
from proconsul.wire import msgpack
from proconsul.wire.gotime import encode_time
lazy from proconsul.domain.peering.protobuf import decode_stored, encode_stored

ROW_TYPES: dict[MessageType, type[p.Peering | p.TrustBundle | p.Secrets]] = {
    MessageType.PEERING_WRITE: p.Peering,
    MessageType.PEERING_TRUST_BUNDLE_WRITE: p.TrustBundle,
    MessageType.PEERING_SECRETS_WRITE: p.Secrets,
}
"""The records of snapshots. Each is protobuf in a byte field of msgpack."""
_NO_TIME = (b"", encode_time(0))
"""Consul takes an empty `Timestamp` for a missing one."""
_STREAMS = "peer-streams"
_DELETING = "cannot write to peering that is marked for deletion"


def active(t: Tables) -> list[str]:
    """Returns the names of the peerings that a leader has to maintain, including pending ones."""
    return sorted(name for name, row in t.peerings.items() if not row.has_ended)


def with_id(t: Tables, peering_id: str) -> p.Peering | None:
    """Returns the peering with this ID."""
    key = t.peering_ids.get(uuid_key(peering_id))
    return None if key is None else t.peerings[key]


def _watch_key(peering_id: str) -> Hashable:
    """Changes of one peering's row or secrets."""
    return PEERINGS, uuid_key(peering_id)


def _put(tx: Transaction, row: p.Peering) -> None:
    key = go_lower(row.name)
    if old := tx.t.peerings.get(key):
        _forget_id(tx, old)
    tx.put(tx.t.peerings, key, row)
    tx.put(tx.t.peering_ids, uuid_key(row.id), key)
    tx.touch(_watch_key(row.id))


def _forget_id(tx: Transaction, row: p.Peering) -> None:
    if tx.t.peering_ids.get(uuid_key(row.id)) == go_lower(row.name):
        tx.remove(tx.t.peering_ids, uuid_key(row.id))
        tx.touch(_watch_key(row.id))


def _secrets(t: Tables, peering_id: str) -> p.Secrets:
    return t.peering_secrets.get(uuid_key(peering_id), p.Secrets(peering_id))


def _store(tx: Transaction, peering: p.Peering) -> None:
    _put(tx, tx.stamp(peering, tx.t.peerings.get(go_lower(peering.name))))
    _note_change(tx, PEERINGS)


def _note_change(tx: Transaction, table: str) -> None:
    tx.bump(table)
    tx.touch(table)


def _write(tx: Transaction, request: p.PeeringWriteRequest) -> None:
    new = request.peering
    old = tx.t.peerings.get(go_lower(new.name))
    if not (new.id and new.name):
        raise StateError(f"Missing Peering {'Name' if new.id else 'ID'}")
    if (new.state == p.DELETING) == (bytes_of(new.raw_deleted_at) in _NO_TIME):
        raise StateError("a peering has a deletion time exactly while it is being deleted")
    if old is None:
        require_uuid(new.id, "peering")
        if with_id(tx.t, new.id):
            raise StateError(f"A peering already exists with the ID {quote(new.id)}")
        if new.has_ended:
            raise StateError("cannot create a new peering marked for deletion")
        new = replace(new, state=new.state or p.PENDING)
    elif (new := _updated(old, new)) is old:
        return
    if new.has_ended and uuid_key(new.id) in tx.t.peering_secrets:
        tx.remove(tx.t.peering_secrets, uuid_key(new.id))
    _store(tx, new)
    if request.secrets is not None:
        _write_secrets(tx, request.secrets)


def _updated(old: p.Peering, new: p.Peering) -> p.Peering:
    """Returns the row that replaces `old`, or `old` itself if it has ended already."""
    if new.is_dialer != old.is_dialer:
        modes = [str(row.is_dialer).lower() for row in (old, new)]
        raise StateError(f"Cannot switch peering dialing mode from {modes[0]} to {modes[1]}")
    if new.id != old.id:
        raise StateError(
            f"A peering already exists with the name {quote(new.name)} and a different ID {quote(old.id)}"
        )
    if new.has_ended and old.state in {p.DELETING, new.state}:
        return old
    if old.state == p.DELETING:
        raise StateError(_DELETING)
    remote = new.remote
    if old.remote and _is_empty(remote) and not _is_empty(old.remote):
        remote = replace(old.remote, unknown=UNSET)  # Consul copies only the fields that it knows
    return replace(new, state=new.state or old.state, remote=remote, stream_status=None)


def _is_empty(remote: p.RemoteInfo | None) -> bool:
    place = remote and remote.locality and (remote.locality.region or remote.locality.zone)
    return not (remote and (remote.partition or remote.datacenter or place))


def _write_secrets(tx: Transaction, request: p.SecretsRequest) -> None:
    """The token's secret is exchanged for a pending one, which then becomes the stream's."""
    step = request.generate or request.exchange or request.promote or request.dial
    if step is None:
        return
    if not step.secret or (request.exchange and not step.pending_secret):
        raise StateError("invalid secret write request: a secret is missing")
    peering = with_id(tx.t, request.peering_id)
    if peering is None:
        raise StateError(f"unknown peering {quote(request.peering_id)} for secret")
    if peering.is_dialer != (request.dial is not None):
        raise StateError("invalid secret write request: it is meant for the other side")
    row = _secrets(tx.t, peering.id)
    stream = row.stream or p.Secret()
    if request.generate:
        _require_unused(tx.t, step.secret)
        row = p.Secrets(peering.id, p.Secret(step.secret), row.stream)
    elif request.exchange:
        _require_unused(tx.t, step.pending_secret)
        if row.establishment is None:
            raise StateError("invalid establishment secret: peering was already established")
        if row.establishment.secret != step.secret:
            raise StateError("invalid establishment secret")
        row = p.Secrets(peering.id, None, p.Secret(stream.secret, step.pending_secret))
    elif request.promote and step.secret != stream.pending_secret:
        raise StateError("invalid pending stream secret")
    else:
        row = p.Secrets(peering.id, row.establishment, p.Secret(step.secret))
    tx.put(tx.t.peering_secrets, uuid_key(peering.id), replace(row, peering_id=request.peering_id))
    tx.touch(PEERINGS, _watch_key(peering.id))


def _require_unused(t: Tables, secret: str) -> None:
    key = require_uuid(secret, "peering secret")
    for row in (
        _secrets(t, peering.id) for peering in t.peerings.values() if not peering.is_dialer
    ):
        for known in filter(None, (row.establishment, row.stream)):
            if key in {uuid_key(known.secret), uuid_key(known.pending_secret)}:
                raise StateError("peering secret is already in use, retry the operation")


def _terminate(tx: Transaction, request: p.TerminateRequest) -> None:
    if peering := with_id(tx.t, request.id):
        _store(tx, replace(peering, state=p.TERMINATED))


def _delete(tx: Transaction, request: p.NameRequest) -> None:
    if peering := tx.t.peerings.get(key := go_lower(request.name)):
        if not peering.has_ended:
            raise StateError("cannot delete a peering without first marking for deletion")
        _forget_id(tx, peering)
        tx.remove(tx.t.peerings, key)
        _note_change(tx, PEERINGS)


def _write_bundle(tx: Transaction, request: p.BundleWriteRequest) -> None:
    bundle = request.bundle
    peering = tx.t.peerings.get(key := go_lower(bundle.peer_name))
    if peering is None:
        raise StateError(
            f"cannot write peering trust bundle for unknown peering {bundle.peer_name}"
        )
    if peering.state == p.DELETING:
        raise StateError(_DELETING)
    roots = [root and root.removesuffix("\n") + "\n" for root in bundle.root_pems or ()]
    _store(tx, replace(peering, peer_ca_pems=roots or None))
    tx.put(tx.t.trust_bundles, key, tx.stamp(bundle, tx.t.trust_bundles.get(key)))
    _note_change(tx, TRUST_BUNDLES)


def _delete_bundle(tx: Transaction, request: p.NameRequest) -> None:
    if (key := go_lower(request.name)) in tx.t.trust_bundles:
        tx.remove(tx.t.trust_bundles, key)
        _note_change(tx, TRUST_BUNDLES)


COMMANDS: dict[int, Callable[[Transaction, Any], None]] = {
    MessageType.PEERING_WRITE: _write,
    MessageType.PEERING_DELETE: _delete,
    MessageType.PEERING_TERMINATE: _terminate,
    MessageType.PEERING_TRUST_BUNDLE_WRITE: _write_bundle,
    MessageType.PEERING_TRUST_BUNDLE_DELETE: _delete_bundle,
    MessageType.PEERING_SECRETS_WRITE: _write_secrets,
}


def restore(tx: Transaction, type_: MessageType, body: memoryview) -> None:
    """Inserts the row of a snapshot's record. Raises `WireError`."""
    insert(tx, decode_stored(msgpack.as_bytes(msgpack.unpack(body)), ROW_TYPES[type_]))


def insert(tx: Transaction, row: p.Peering | p.TrustBundle | p.Secrets) -> None:
    """Inserts or replaces a row that has its indexes."""
    match row:
        case p.Peering():
            _put(tx, row)
        case p.TrustBundle():
            tx.put(tx.t.trust_bundles, go_lower(row.peer_name), row)
        case p.Secrets():
            tx.put(tx.t.peering_secrets, uuid_key(row.peering_id), row)


def dump(t: Tables) -> Iterator[tuple[MessageType, bytes]]:
    """Returns the records of all three tables as they are now."""
    tables: list[dict[str, Any]] = [t.peerings, t.trust_bundles, t.peering_secrets]
    rows = [
        (type_, table[key])
        for type_, table in zip(ROW_TYPES, tables, strict=True)
        for key in sorted(table)
    ]
    return ((type_, _record(row)) for type_, row in rows)


def _record(row: GoStruct) -> bytes:
    return msgpack.pack(encode_stored(row))


class PeeringQueries:
    """Reads of peerings and trust bundles. There are few, so all reads share one index."""

    __slots__ = ("_streams_index", "_tables", "_watches")

    def __init__(self, tables: Callable[[], Tables], watches: WatchRegistry) -> None:
        self._tables = tables
        self._watches = watches
        self._streams_index = 1

    def all(self) -> QueryResult[list[p.Peering]]:
        """Returns all peerings by name, including those that have ended."""
        rows = self._tables().peerings
        return self._result([rows[key] for key in sorted(rows)])

    def get(self, name: str) -> QueryResult[p.Peering | None]:
        """Returns one peering. The name is case-insensitive."""
        return self._result(self._tables().peerings.get(go_lower(name)))

    def with_id(self, peering_id: str) -> QueryResult[p.Peering | None]:
        """Returns one peering, with a watch that fires only for its row and its secrets."""
        found = self._result(with_id(self._tables(), peering_id))
        return QueryResult(
            found.index, found.value, Watch(self._watches, (_watch_key(peering_id),))
        )

    def secrets(self, peering_id: str) -> p.Secrets:
        """Returns the secrets of a peering, which may be none. A change fires the watch of peerings."""
        return _secrets(self._tables(), peering_id)

    def stream_secret(self, peering_id: str) -> str:
        """Returns the secret with which a stream may run now, or "" unless a live peering has one."""
        row = with_id(self._tables(), peering_id)
        stream = self.secrets(peering_id).stream
        return stream.secret if row and row.is_live and stream else ""

    def bundles(self) -> QueryResult[list[p.TrustBundle]]:
        """Returns the trust bundles of the live peerings, by name."""
        t = self._tables()
        live = sorted(key for key, row in t.peerings.items() if row.is_live)
        return self._result([t.trust_bundles[key] for key in live if key in t.trust_bundles])

    def bundle(self, name: str) -> QueryResult[p.TrustBundle | None]:
        """Returns the trust bundle of a peering, if that is live."""
        t = self._tables()
        key = go_lower(name)
        is_live = key in t.peerings and t.peerings[key].is_live
        return self._result(t.trust_bundles.get(key) if is_live else None)

    def streams_version(self) -> QueryResult[None]:
        """Returns the index and the watch for the status of streams, which is not in the tables."""
        return QueryResult(self._streams_index, None, Watch(self._watches, (_STREAMS,)))

    def note_stream_change(self, index: int) -> None:
        """Wakes the readers of that status. `index` must be applied, and higher than all that they have."""
        self._streams_index = index
        self._watches.fire({_STREAMS})

    def _result[T](self, value: T) -> QueryResult[T]:
        index = max(self._tables().max_index(PEERINGS, TRUST_BUNDLES), 1)
        return QueryResult(index, value, Watch(self._watches, (PEERINGS, TRUST_BUNDLES)))
