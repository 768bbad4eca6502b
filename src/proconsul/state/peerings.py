"""Follows the commands for cluster peerings (`agent/consul/state/peering.go`), which we never propose.

A server that stopped at them could cost the quorum, and one that skipped them would lose the peering in its
snapshots. The rows are protobuf messages in `state.kept`. Numbers are those of their fields.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from proconsul.domain.log.messages import MessageType
from proconsul.state import kept
from proconsul.state.errors import StateError
from proconsul.state.tables import Tables
from proconsul.state.transaction import Transaction
from proconsul.util.gocase import go_lower
from proconsul.wire.msgpack import as_bytes
from proconsul.wire.protobuf import ProtoReader, field, read_fields

_PEERINGS = MessageType.PEERING_WRITE
_BUNDLES = MessageType.PEERING_TRUST_BUNDLE_WRITE
_SECRETS = MessageType.PEERING_SECRETS_WRITE
_ID, _NAME, _STATE, _ROOTS, _ADDRESSES, _CREATED, _MODIFIED = 1, 2, 6, 8, 10, 11, 12
_STREAM_STATUS, _REMOTE, _MANUAL_ADDRESSES = 13, 17, 18
_BUNDLE_ROOTS, _BUNDLE_CREATED, _BUNDLE_MODIFIED = 4, 6, 7
_PENDING, _DELETING, _TERMINATED = 1, 5, 6
_ENDED = (_DELETING, _TERMINATED)


def active(t: Tables) -> list[str]:
    """Returns the names of the peerings that a leader has to maintain, including pending ones."""
    return sorted(
        name for name in t.kept.get(_PEERINGS, ()) if _state(_named(t, name)) not in _ENDED
    )


def obstacle(t: Tables) -> str:
    """Returns the use of peering that rules out a quorum with Consul, or "".

    Exports count even without a peering, because Consul then rejects changes of chains that we accept.
    """
    if names := active(t):
        return f"the peering {names[0]}"
    if ("exported-services", "default") in t.kept.get(MessageType.CONFIG_ENTRY, ()):
        return "the config entry exported-services/default"
    return ""


def _named(t: Tables, name: str) -> bytes:
    return kept.get(t, _PEERINGS, go_lower(name))


def _with_id(t: Tables, peering_id: str) -> bytes:
    rows = (_named(t, name) for name in t.kept.get(_PEERINGS, ()))
    return next((row for row in rows if ProtoReader(row).string(_ID) == peering_id), b"")


def _state(peering: bytes) -> int:
    return ProtoReader(peering).integer(_STATE)


def _dials(peering: ProtoReader) -> bool:
    return bool(peering.data(_ADDRESSES) or peering.data(_MANUAL_ADDRESSES))


def _require(condition: object) -> None:
    if not condition:
        raise StateError("the command does not fit the state of the peering")


def _store(tx: Transaction, peering: bytes, changes: dict[int, Any]) -> None:
    kept.put(tx, _PEERINGS, peering, changes | {_MODIFIED: tx.index})
    tx.bump("peering")


def _write(tx: Transaction, body: bytes) -> None:
    request = ProtoReader(body)
    new = ProtoReader(request.data(1))
    stored = _named(tx.t, new.string(_NAME))
    old, state = ProtoReader(stored), new.integer(_STATE)
    _require(new.string(_ID) and new.string(_NAME) and stored == _with_id(tx.t, new.string(_ID)))
    _require(_dials(old) == _dials(new) if stored else state not in _ENDED)
    if _state(stored) == _DELETING or _state(stored) == state == _TERMINATED:
        return
    state = state or _state(stored) or _PENDING
    changes: dict[int, Any] = {
        _STATE: state,
        _CREATED: old.integer(_CREATED) or tx.index,
        _STREAM_STATUS: None,
    }
    if old.data(_REMOTE) and not any(value for _, value in read_fields(new.data(_REMOTE))):
        changes[_REMOTE] = old.data(_REMOTE)
    _store(tx, request.data(1), changes)
    if state in _ENDED:
        tx.ungroup(tx.t.kept, _SECRETS, new.string(_ID))
    _write_secrets(tx, request.data(2))


def _write_secrets(tx: Transaction, body: bytes) -> None:
    """A secret for establishing is exchanged for a pending one, which then becomes the active one."""
    request = ProtoReader(body)
    generate, exchange, promote, dial = (ProtoReader(request.data(n)).data(1) for n in range(2, 6))
    if not (generate or exchange or promote or dial):
        return
    peering = _with_id(tx.t, request.string(_ID))
    _require(peering and _dials(ProtoReader(peering)) == bool(dial))
    stored = ProtoReader(kept.get(tx.t, _SECRETS, request.string(_ID)))
    establishment, stream = stored.data(2), stored.data(3)
    if generate:
        establishment = field(1, generate)
    elif exchange:
        _require(establishment == field(1, exchange))
        current, pending = ProtoReader(stream).data(1), ProtoReader(request.data(3)).data(2)
        establishment, stream = b"", (current and field(1, current)) + field(2, pending)
    else:
        _require(dial or promote == ProtoReader(stream).data(2))
        stream = field(1, dial or promote)
    kept.put(tx, _SECRETS, b"", {_ID: request.string(_ID), 2: establishment, 3: stream})


def _terminate(tx: Transaction, body: bytes) -> None:
    if peering := _with_id(tx.t, ProtoReader(body).string(_ID)):
        _store(tx, peering, {_STATE: _TERMINATED})


def _delete(tx: Transaction, body: bytes) -> None:
    name = go_lower(ProtoReader(body).string(1))
    if _state(_named(tx.t, name)) in _ENDED:
        tx.ungroup(tx.t.kept, _PEERINGS, name)
        tx.bump("peering")


def _write_bundle(tx: Transaction, body: bytes) -> None:
    bundle = ProtoReader(body).data(1)
    name = go_lower(ProtoReader(bundle).string(_NAME))
    peering = _named(tx.t, name)
    _require(peering and _state(peering) != _DELETING)
    roots = (as_bytes(value) for number, value in read_fields(bundle) if number == _BUNDLE_ROOTS)
    _store(tx, peering, {_ROOTS: [root.removesuffix(b"\n") + b"\n" for root in roots]})
    created = ProtoReader(kept.get(tx.t, _BUNDLES, name)).integer(_BUNDLE_CREATED) or tx.index
    kept.put(tx, _BUNDLES, bundle, {_BUNDLE_CREATED: created, _BUNDLE_MODIFIED: tx.index})
    tx.bump("peering-trust-bundles")


def _delete_bundle(tx: Transaction, body: bytes) -> None:
    name = go_lower(ProtoReader(body).string(1))
    if kept.get(tx.t, _BUNDLES, name):
        tx.ungroup(tx.t.kept, _BUNDLES, name)
        tx.bump("peering-trust-bundles")


COMMANDS: dict[int, Callable[[Transaction, bytes], None]] = {
    _PEERINGS: _write,
    MessageType.PEERING_DELETE: _delete,
    MessageType.PEERING_TERMINATE: _terminate,
    _BUNDLES: _write_bundle,
    MessageType.PEERING_TRUST_BUNDLE_DELETE: _delete_bundle,
    _SECRETS: _write_secrets,
}
