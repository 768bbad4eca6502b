"""Follows the commands for cluster peerings (`agent/consul/state/peering.go`), which we never propose.

A server that stopped at them could cost the quorum, and one that skipped them would lose the peering in its
snapshots. The rows are protobuf messages in `state.kept`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from proconsul import proto
from proconsul.domain.log.messages import MessageType
from proconsul.proto import parse
from proconsul.state import kept
from proconsul.state.errors import StateError
from proconsul.state.tables import Tables
from proconsul.state.transaction import Transaction
from proconsul.util.gocase import go_lower

if TYPE_CHECKING:
    from proconsul.proto.peering_pb2 import Peering, SecretsRequest

_PEERINGS = MessageType.PEERING_WRITE
_BUNDLES = MessageType.PEERING_TRUST_BUNDLE_WRITE
_SECRETS = MessageType.PEERING_SECRETS_WRITE


def active(t: Tables) -> list[str]:
    """Returns the names of the peerings that a leader has to maintain, including pending ones."""
    return sorted(name for name in t.kept.get(_PEERINGS, ()) if not _has_ended(_named(t, name)))


def obstacle(t: Tables) -> str:
    """Returns the use of peering that rules out a quorum with Consul, or "".

    Exports count even without a peering, because Consul then rejects changes of chains that we accept.
    """
    if names := active(t):
        return f"the peering {names[0]}"
    if ("exported-services", "default") in t.kept.get(MessageType.CONFIG_ENTRY, ()):
        return "the config entry exported-services/default"
    return ""


def _named(t: Tables, name: str) -> Peering:
    """Returns a copy of the row. It has no ID if there is no such peering."""
    return parse(proto.peering_pb2.Peering, kept.get(t, _PEERINGS, go_lower(name)))


def _with_id(t: Tables, peering_id: str) -> Peering:
    rows = (_named(t, name) for name in t.kept.get(_PEERINGS, ()))
    return next((row for row in rows if row.id == peering_id), proto.peering_pb2.Peering())


def _has_ended(peering: Peering) -> bool:
    return peering.state in {peering.DELETING, peering.TERMINATED}


def _dials(peering: Peering) -> bool:
    return bool(peering.addresses or peering.manual_addresses)


def _require(condition: object) -> None:
    if not condition:
        raise StateError("the command does not fit the state of the peering")


def _store(tx: Transaction, peering: Peering) -> None:
    peering.modify_index = tx.index
    kept.put(tx, _PEERINGS, peering)
    tx.bump("peering")


def _write(tx: Transaction, body: bytes) -> None:
    request = parse(proto.peering_pb2.WriteRequest, body)
    new, old = request.peering, _named(tx.t, request.peering.name)
    _require(new.id and new.name and old == _with_id(tx.t, new.id))
    _require(_dials(old) == _dials(new) if old.id else not _has_ended(new))
    if old.state == old.DELETING or old.state == new.state == new.TERMINATED:
        return
    new.state = new.state or old.state or new.PENDING
    new.create_index = old.create_index or tx.index
    new.ClearField("stream_status")
    remote = new.remote
    if old.remote.ByteSize() and not (remote.partition or remote.datacenter or remote.locality):
        remote.CopyFrom(old.remote)
    _store(tx, new)
    if _has_ended(new):
        tx.ungroup(tx.t.kept, _SECRETS, new.id)
    _write_secrets(tx, request.secrets)


def _write_secrets(tx: Transaction, request: SecretsRequest) -> None:
    """A secret for establishing is exchanged for a pending one, which then becomes the active one."""
    active_secret = request.dial.secret or request.promote.secret
    if not (request.generate.secret or request.exchange.secret or active_secret):
        return
    peering = _with_id(tx.t, request.peering_id)
    _require(peering.id and _dials(peering) == bool(request.dial.secret))
    secrets = parse(proto.peering_pb2.Secrets, kept.get(tx.t, _SECRETS, peering.id))
    secrets.peering_id = peering.id
    if request.generate.secret:
        secrets.establishment.secret = request.generate.secret
    elif request.exchange.secret:
        _require(secrets.establishment.secret == request.exchange.secret)
        secrets.ClearField("establishment")
        secrets.stream.pending_secret = request.exchange.pending_secret
    else:
        _require(request.dial.secret or active_secret == secrets.stream.pending_secret)
        secrets.stream.secret, secrets.stream.pending_secret = active_secret, ""
    kept.put(tx, _SECRETS, secrets)


def _terminate(tx: Transaction, body: bytes) -> None:
    peering = _with_id(tx.t, parse(proto.peering_pb2.TerminateRequest, body).id)
    if peering.id:
        peering.state = peering.TERMINATED
        _store(tx, peering)


def _delete(tx: Transaction, body: bytes) -> None:
    name = go_lower(parse(proto.peering_pb2.NameRequest, body).name)
    if _has_ended(_named(tx.t, name)):
        tx.ungroup(tx.t.kept, _PEERINGS, name)
        tx.bump("peering")


def _write_bundle(tx: Transaction, body: bytes) -> None:
    bundle = parse(proto.peering_pb2.BundleWriteRequest, body).bundle
    peering = _named(tx.t, name := go_lower(bundle.peer_name))
    _require(peering.id and peering.state != peering.DELETING)
    peering.roots[:] = [root.removesuffix("\n") + "\n" for root in bundle.roots]
    _store(tx, peering)
    stored = parse(proto.peering_pb2.TrustBundle, kept.get(tx.t, _BUNDLES, name))
    bundle.create_index, bundle.modify_index = stored.create_index or tx.index, tx.index
    kept.put(tx, _BUNDLES, bundle)
    tx.bump("peering-trust-bundles")


def _delete_bundle(tx: Transaction, body: bytes) -> None:
    name = go_lower(parse(proto.peering_pb2.NameRequest, body).name)
    if kept.get(tx.t, _BUNDLES, name):
        tx.ungroup(tx.t.kept, _BUNDLES, name)
        tx.bump("peering-trust-bundles")


COMMANDS: dict[int, Callable[[Transaction, bytes], None]] = {
    _PEERINGS: _write,
    MessageType.PEERING_DELETE: _delete,
    MessageType.PEERING_TERMINATE: _terminate,
    _BUNDLES: _write_bundle,
    MessageType.PEERING_TRUST_BUNDLE_DELETE: _delete_bundle,
    _SECRETS: lambda tx, body: _write_secrets(tx, parse(proto.peering_pb2.SecretsRequest, body)),
}
