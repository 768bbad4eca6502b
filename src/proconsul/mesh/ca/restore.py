"""Keeps a snapshot from rewinding the mesh's trust, since the proxies are not restored with it (ADR 23).

A running datacenter keeps its CA. One that has lost its state takes the roots from the membership record.
Their keys are lost, so the snapshot's key signs until the usual handover has replaced it.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import chain

from msgspec.structs import replace

from proconsul.domain.base import raw_time
from proconsul.domain.federation.membership import MESH_TRUST
from proconsul.domain.federation.mesh_trust import MeshRoot, MeshTrust
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.domain.mesh.ca import types as ca
from proconsul.domain.mesh.ca.anchors import CERTIFIED_NAMES, FEDERATION_ANCHORS, SUSPECT_ROOTS
from proconsul.domain.mesh.ca.people import CERTIFIED_PEOPLE
from proconsul.domain.system_metadata import UPSERT, SystemMetadataEntry, SystemMetadataRequest
from proconsul.mesh.ca.provider import read_root
from proconsul.server.context import ServerContext
from proconsul.server.replication.fingerprint import federation_fingerprint
from proconsul.state.amendment import Amendment
from proconsul.state.store import Store
from proconsul.state.tables import CA_PROVIDER_SERIAL

log = logging.getLogger("proconsul.connect.ca")

_KEPT_RECORDS = tuple(
    record.key()
    for record in (CERTIFIED_NAMES, CERTIFIED_PEOPLE, FEDERATION_ANCHORS, SUSPECT_ROOTS)
)


def mesh_amendment(context: ServerContext) -> Amendment | None:
    """Returns the change to apply to a snapshot before its restore, or None if we know no roots.

    It has to precede the merge of the membership record.
    """
    store = context.store
    recorded = context.membership.refresh().mesh
    roots, config = store.connect.roots_and_config().value
    if not (roots or recorded.roots):
        return None
    return _PresentCa(
        config=config or ca.CAConfiguration(),
        roots=roots,
        keys=store.connect.signing_states(),
        serial=store.tables.max_index(CA_PROVIDER_SERIAL),
        acls_created_ns=federation_fingerprint(store).acls_created_ns,
        has_fixed_cluster_id=bool(context.config.connect.ca_config.get("ClusterID")),
        recorded=recorded,
        records=store.metadata.with_prefix(_KEPT_RECORDS),
    ).amend


@dataclass(frozen=True, slots=True, repr=False)
class _PresentCa:
    """A copy of the CA before the restore, which a worker thread can use."""

    config: ca.CAConfiguration
    roots: list[ca.CARoot]
    keys: list[ca.CAConsulProviderState]
    serial: int
    acls_created_ns: int
    has_fixed_cluster_id: bool
    recorded: MeshTrust
    records: dict[str, str]

    def amend(self, restored: Store) -> Iterator[bytes]:
        can_sign = any(key.root_in(self.roots) for key in self.keys)
        if not (can_sign and self._is_same_mesh(restored)):
            return recorded_commands(self.recorded, restored)
        restored.write(self.serial, lambda tx: tx.raise_to(CA_PROVIDER_SERIAL, tx.index))
        return chain(map(_command, self._requests(restored)), self._record_commands())

    def _record_commands(self) -> Iterator[bytes]:
        for key, value in self.records.items():
            request = SystemMetadataRequest(op=UPSERT, entry=SystemMetadataEntry(key, value))
            yield encode_command(MessageType.SYSTEM_METADATA, request)

    def _is_same_mesh(self, restored: Store) -> bool:
        """A cluster that was started empty for the restore may have the trust domain from its settings."""
        roots, config = restored.connect.roots_and_config().value
        if {root.id for root in roots} & {root.id for root in self.roots}:
            return True
        if self.acls_created_ns == federation_fingerprint(restored).acls_created_ns != 0:
            return True
        is_same_domain = config is not None and config.cluster_id == self.config.cluster_id
        return is_same_domain and not self.has_fixed_cluster_id

    def _requests(self, restored: Store) -> Iterator[ca.CARequest]:
        """The settings select the keys, so both are restored only if they lead to the present root."""
        connect = restored.connect
        roots = self.roots
        active = connect.active_root().value
        keys = connect.signing_states()
        if (
            active
            and any(root.active and root.id == active.id for root in roots)
            and {key.root_cert for key in keys} == {key.root_cert for key in self.keys}
        ):
            roots = [active if root.active else root for root in roots]
        else:
            log.warning("keeping the CA and its settings, because the snapshot has another root")
            for key in keys:
                yield ca.CARequest(op=ca.CA_DELETE_PROVIDER_STATE, provider_state=key)
            for key in self.keys:
                yield ca.CARequest(op=ca.CA_SET_PROVIDER_STATE, provider_state=key)
            yield ca.CARequest(op=ca.CA_SET_CONFIG, config=replace(self.config, modify_index=0))
        if roots != connect.roots().value:
            yield ca.CARequest(op=ca.CA_SET_ROOTS, index=connect.roots_index, roots=roots)


def recorded_commands(recorded: MeshTrust, restored: Store) -> Iterator[bytes]:
    """Yields the commands that give a snapshot the recorded roots. It must still have its own record."""
    is_later = recorded > (restored.metadata.get(MESH_TRUST).value or MeshTrust())
    return map(_command, catch_up_requests(recorded, restored, replacing=is_later))


def catch_up_requests(
    recorded: MeshTrust, store: Store, *, replacing: bool
) -> Iterator[ca.CARequest]:
    """Yields the requests that make the recorded root the active one.

    With `replacing`, only the recorded roots remain. Otherwise they are added if the active one is missing.
    """
    connect = store.connect
    roots, config = connect.roots_and_config().value
    active = connect.active_root().value
    if not (config and active and config.cluster_id == recorded.cluster_id):
        return
    if store.metadata.get(FEDERATION_ANCHORS).value:
        return  # A branch has roots of its own.
    known = {root.id: root for root in roots}
    if recorded.active_id in known and not replacing:
        return
    rows = {} if replacing else known | {active.id: _inactive(active, recorded.version * 10**9)}
    for root in recorded.roots:
        row = known.get(root.id) or _row(root)
        if root.id == recorded.active_id:
            rows[root.id] = replace(row, active=True, signing_key_id=active.signing_key_id)
        else:
            rows[root.id] = _inactive(row, root.rotated_out_ns)
    for key in connect.signing_states():
        is_root_key = not (key.intermediate_cert or key.is_retired)
        if is_root_key and not key.root_in([rows[recorded.active_id]]):
            # The root may have been replaced because its key had leaked, so it never becomes active again.
            retired = replace(key, id=f"{ca.RETIRED_STATE}{key.modify_index}:{key.id}")
            yield ca.CARequest(op=ca.CA_SET_PROVIDER_STATE, provider_state=retired)
            yield ca.CARequest(op=ca.CA_DELETE_PROVIDER_STATE, provider_state=key)
    yield ca.CARequest(op=ca.CA_SET_ROOTS, index=connect.roots_index, roots=[*rows.values()])


def _row(root: MeshRoot) -> ca.CARoot:
    return replace(read_root(root.certificate, root.cluster_id), id=root.id, signing_key_id="")


def _inactive(root: ca.CARoot, since_ns: int) -> ca.CARoot:
    """A root without a time would never be pruned."""
    return replace(root, active=False, raw_rotated_out_at=raw_time(max(1, since_ns)))


def _command(request: ca.CARequest) -> bytes:
    return encode_command(MessageType.CONNECT_CA, request)
