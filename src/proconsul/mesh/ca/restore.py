"""Keeps the restore of a snapshot from rewinding the roots of the mesh (docs/design/certificates.md).

Proxies are not restored with the servers. If the CA went back to the snapshot's root, they would refuse its
leaves, and a root that was replaced because its key had leaked would be trusted again. So the snapshot's
state is changed before it is restored:

    this datacenter     the snapshot has                          roots afterwards    keys and settings
    can sign            our mesh, with our active root and keys   the present ones    the snapshot's
    can sign            our mesh, with another root or key        the present ones    the present ones
    can sign            another mesh                              see below           the snapshot's
    has lost its CA     any mesh                                  see below           the snapshot's

In the last two rows, the roots come from the membership record if that has a later version of them than the
snapshot, for the same trust domain. If the record's version is not later, its roots are only added, and only
if the snapshot lacks the active one. A snapshot of another trust domain keeps its own roots. The record has
no private keys, so the snapshot's key signs until the usual handover has replaced it.

In the first two rows, the counter for serial numbers does not go back either. The records of who has had
leaves, and of which roots are suspect, also stay as they are now.
"""

import logging
from collections.abc import Iterator
from copy import replace
from dataclasses import dataclass
from itertools import chain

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

    It has to be applied before the membership record is merged into the snapshot, because it compares the
    two.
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
        """Returns True if the snapshot shares a root with us, or has our ACL system, or has our trust domain.

        The trust domain does not count if our settings fix it, since a cluster that was started empty for the
        restore then has it, too.
        """
        roots, config = restored.connect.roots_and_config().value
        if {root.id for root in roots} & {root.id for root in self.roots}:
            return True
        if self.acls_created_ns == federation_fingerprint(restored).acls_created_ns != 0:
            return True
        is_same_domain = config is not None and config.cluster_id == self.config.cluster_id
        return is_same_domain and not self.has_fixed_cluster_id

    def _requests(self, restored: Store) -> Iterator[ca.CARequest]:
        """Yields the requests that give the snapshot our roots, and if necessary our keys and settings.

        The settings select the keys, so the snapshot keeps both only if they lead to the present active root.
        """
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
    """Yields the commands that give a snapshot the roots from the membership record.

    `restored` must still have its own copy of the record, which shows whether the `recorded` roots are later.
    """
    is_later = recorded > (restored.metadata.get(MESH_TRUST).value or MeshTrust())
    return map(_command, catch_up_requests(recorded, restored, replacing=is_later))


def catch_up_requests(
    recorded: MeshTrust, store: Store, *, replacing: bool
) -> Iterator[ca.CARequest]:
    """Yields the requests that make the recorded active root the active one in `store`.

        situation                                                  result
        the store has no active root, or another trust domain      nothing changes
        the store is a branch's, which has roots of its own        nothing changes
        `replacing`                                                only the recorded roots remain
        the store has the recorded active root, active or not      nothing changes
        otherwise                                                  the recorded roots are added to the store's

    The first matching row decides. If the roots change, the key of any other root is retired. It can go on
    signing during the handover, but its root never becomes active again.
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
