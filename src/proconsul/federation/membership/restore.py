"""Merges the membership record into a snapshot before it is restored (docs/design/membership-record.md).

A snapshot has an old copy of the record. Restoring that would admit the machines that were revoked since, and
lock out those that were enrolled since. So the leader adds its present copy and its CA for agents to the
snapshot's state, before Raft sees that state. A restore therefore never rewinds the record.

    the snapshot is                    the record and the agents' CA afterwards
    of this federation                 the merge of both copies, without the snapshot's generations
    of another federation              only ours, and a warning is logged

A snapshot is of this federation if its CA shares a root with ours, if it lists a machine that we list or have
pruned, or if it has our `Fingerprint`. Any snapshot counts as ours while we know no root of the agents' CA.

In both cases, the record's gateways replace older or missing federation states in the snapshot, and the
states of removed datacenters are deleted. For example, a snapshot from Monday lists the machine `a`. On
Tuesday, `a` is revoked and `b` is enrolled. After a restore on Wednesday, `a` is still revoked and `b` is
still listed.
"""

import logging
from collections.abc import Callable, Iterator
from copy import replace
from functools import partial

from proconsul.cluster.unfinished_migration import check_snapshot
from proconsul.domain.catalog.types import SERF_CHECK_ID
from proconsul.domain.enrolment.agent_ca import AGENT_CA, AGENTS, AgentCaState
from proconsul.domain.federation import states as f
from proconsul.domain.federation.membership import KEY_PREFIXES, Membership
from proconsul.domain.federation.recovery import RECOVERY, Recovery
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.domain.system_metadata import (
    DELETE,
    UPSERT,
    SystemMetadataEntry,
    SystemMetadataRequest,
)
from proconsul.federation.states.recorded import newer_states
from proconsul.server.context import ServerContext
from proconsul.server.replication.fingerprint import Fingerprint, federation_fingerprint
from proconsul.state.store import Store

log = logging.getLogger("proconsul.federation")


def amendment(context: ServerContext) -> Callable[[Store], Iterator[bytes]] | None:
    """Returns a function that yields the commands to apply to a snapshot's state, or None if none are needed.

    None are needed if our record is empty, or if it is kept only in memory because a server of Consul is in
    Raft. The returned function does not touch the server, so a thread may run it.
    """
    membership = context.membership
    store = context.store
    if context.is_empty:
        return partial(_recovering, context.datacenter, membership.refresh(), context.unix_ns())
    if not (rows := membership.storable(membership.refresh()).encode()):
        return None
    if not (store.metadata.has_records() or context.config.agent_ca.enabled):
        return None  # a server of Consul is in Raft, and the roles stay in memory
    ca = store.metadata.get(AGENT_CA).value
    record = Membership.decode(rows)
    fingerprint = federation_fingerprint(store)
    recovery = {RECOVERY.key(): RECOVERY.encode(store.metadata.get(RECOVERY).value)}

    def commands(restored: Store) -> Iterator[bytes]:
        yield from merging_commands(record, ca, fingerprint, restored)
        yield from metadata_commands(recovery, restored)  # it describes the record, not the data

    return commands


def _recovering(
    datacenter: str, record: Membership, now_ns: int, restored: Store
) -> Iterator[bytes]:
    """Yields the commands for a primary that has lost its state, and restores a snapshot.

    Its record may be as old as the snapshot. So it also stores which datacenters it has to hear from, and at
    which addresses it has to look for its agents. Both lists come from the snapshot.
    """
    yield from merging_commands(record, None, Fingerprint(), restored)
    others = {state.datacenter for state in restored.federation.all().value} - {datacenter}
    nodes = map(restored.catalog.node_row, sorted(restored.catalog.nodes_with_check(SERF_CHECK_ID)))
    agents = {row.node: row.address for row in nodes if row is not None}
    recovery = Recovery(tuple(sorted(others)), agents, now_ns)
    yield from metadata_commands({RECOVERY.key(): RECOVERY.encode(recovery)}, restored)


def merging_commands(
    record: Membership, ca: AgentCaState | None, fingerprint: Fingerprint, restored: Store
) -> Iterator[bytes]:
    """Yields the commands that merge our `record` and `ca` into the state `restored`.

    `fingerprint` identifies our federation.
    """
    stored = restored.metadata.with_prefix(KEY_PREFIXES)
    their_record = Membership.decode(stored)
    check_snapshot(their_record, restored.metadata.all(AGENTS).value)
    their_ca = restored.metadata.get(AGENT_CA).value
    roots = {*record.trust.roots, *(ca.trust.roots if ca else ())}
    is_ours = (
        not roots
        or not roots.isdisjoint(their_ca.trust.roots if their_ca else ())
        or record.shares_machine_with(their_record)
        or fingerprint.is_same_federation(federation_fingerprint(restored))
    )
    if is_ours:
        # This cluster goes on, even if the snapshot is from a copy that was rebuilt for a rehearsal.
        record = record.merged(replace(their_record, generations={}))
        if ca is None and record.trust.roots:
            ca = AgentCaState(record.trust.pruned())
        ca = ca.merged(their_ca) if ca and their_ca else ca or their_ca
    else:
        log.warning(
            "the snapshot is of another federation, so its machines and its CA are left out"
        )
    rows = dict.fromkeys(stored, "") | record.encode() | {AGENT_CA.key(): AGENT_CA.encode(ca)}
    yield from metadata_commands(rows, restored)
    for state in newer_states(record, restored, with_missing=True):
        yield _state_command(f.FEDERATION_UPSERT, state)
    for name in sorted(record.roles.removed):
        yield _state_command(f.FEDERATION_DELETE, f.FederationState(name))


def metadata_commands(rows: dict[str, str], restored: Store) -> Iterator[bytes]:
    """Yields the commands that write rows of the system metadata. An empty value deletes its row.

    A row that already has its value is skipped, except for an existing CA for agents, which is always
    written.
    """
    for key, value in rows.items():
        # A new index of the CA makes all agents check in, since their confirmations were rewound.
        if restored.metadata.row(key).value != value or (value and key == AGENT_CA.key()):
            entry = SystemMetadataEntry(key, value)
            request = SystemMetadataRequest(op=UPSERT if value else DELETE, entry=entry)
            yield encode_command(MessageType.SYSTEM_METADATA, request)


def _state_command(operation: str, state: f.FederationState) -> bytes:
    request = f.FederationStateRequest(op=operation, state=state)
    return encode_command(MessageType.FEDERATION_STATE, request)
