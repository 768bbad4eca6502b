"""Writes snapshots in Consul's format (`agent/consul/fsm/snapshot_oss.go`). `restore` reads them.

A header `{LastIndex}` is followed by records: a type byte and a msgpack value. They show the state of one
moment, but are encoded only when they are needed. There may be many nodes, keys and tombstones, so their old
rows are kept as they change (`read_snapshots`, `sorted_rows`). Of the other tables, the references to all
rows are copied immediately.
"""

from collections.abc import Iterable, Iterator
from functools import partial, reduce
from itertools import accumulate, chain
from operator import itemgetter, or_

from msgspec import UNSET
from msgspec.structs import astuple, replace

from proconsul.compat.capabilities import Capability
from proconsul.compat.releases import CONSUL_1_16, GUARDED, Release
from proconsul.domain.base import GoStruct, encode
from proconsul.domain.catalog.types import HealthCheck, Node, RegisterRequest
from proconsul.domain.federation.states import FEDERATION_UPSERT, FederationStateRequest
from proconsul.domain.kv.types import DirEntry
from proconsul.domain.log.guard import encode_guard
from proconsul.domain.log.messages import MessageType
from proconsul.domain.requirements import guarded_requirements, may_be_guarded
from proconsul.state import config_entries, kept, peerings, records, table
from proconsul.state.catalog.indexes import for_snapshot
from proconsul.state.chunking import ChunkAssembler
from proconsul.state.derived import DerivedRows
from proconsul.state.intention_migration import adapt_records, hide_from_consul, hide_own_kind
from proconsul.state.read_snapshots import ReadSnapshot
from proconsul.state.sorted_rows import SortedRows
from proconsul.state.tables import NodeRows, Tables

_CHUNK_BYTES = 64 << 10
_REPEATED_BYTES_MAX = 1024
"""Consul repeats a node in each record of its services and checks, and a service's tags in each check. Larger
ones are written only once, since a restore takes them from the node and the service anyway."""


class IndexEntry(GoStruct, frozen=True, gc=False):
    """One row of the index table."""

    key: str = ""
    value: int = 0


class SnapshotHeader(GoStruct, frozen=True, gc=False):
    """What a snapshot begins with."""

    last_index: int = 0


class _GuardCollector:
    """Finds the capabilities that the rows need while they are encoded (`domain.log.guard`)."""

    def __init__(self) -> None:
        self._needs = Capability.NONE

    def note[T](self, row: T) -> T:
        """Adds the needs of a row, and returns that row."""
        if may_be_guarded(type(row)) and (found := guarded_requirements(row)):
            self._needs = reduce(or_, (needs for _, needs in found), self._needs)
        return row

    def encode(
        self, type_: MessageType, rows: Iterable[object]
    ) -> Iterator[tuple[MessageType, bytes]]:
        """Returns the records of these rows."""
        return ((type_, encode(self.note(row))) for row in rows)

    def record(self, reader: Release) -> Iterator[tuple[MessageType, bytes]]:
        """Yields the guard if any row needs more than Consul's `reader` has. It must follow all rows."""
        if not reader.has(self._needs):
            needs = self._needs & GUARDED
            yield hide_from_consul(
                "dropped-capabilities", ",".join(needs.names), encode_guard(needs)
            )


def dump(
    tables: Tables, indexes: dict[str, int], chunker: ChunkAssembler, reader: Release = CONSUL_1_16
) -> Iterator[bytes]:
    """The snapshot in chunks of about 64 KiB; later writes do not show in it."""
    groups = adapt_records(tables, _records(tables, indexes, chunker, reader), reader)
    last = max(max(t.index.values(), default=0) for t in (tables, *tables.imported.values()))
    return _chunks(encode(SnapshotHeader(last)), groups)


def _chunks(header: bytes, groups: list[Iterator[tuple[MessageType, bytes]]]) -> Iterator[bytes]:
    chunk = bytearray(header)
    for group in groups:
        for type_, body in group:
            chunk.append(type_)
            chunk += body
            if len(chunk) >= _CHUNK_BYTES:
                yield bytes(chunk)
                chunk.clear()
    yield bytes(chunk)


def _records(
    t: Tables, indexes: dict[str, int], chunker: ChunkAssembler, reader: Release
) -> list[Iterator[tuple[MessageType, bytes]]]:
    """One group after the other, in Consul's order. Copies happen here, encoding later."""
    states = [
        FederationStateRequest(op=FEDERATION_UPSERT, state=row)
        for _, row in sorted(t.federation_states.items())
    ]
    index = (IndexEntry(*item) for item in for_snapshot(t, indexes))
    chunks = chunker.dump()
    guard = _GuardCollector()
    derived = DerivedRows(t)
    return [
        guard.encode(MessageType.SERVICE_VIRTUAL_IP, list(t.virtual_ips.values())),
        guard.encode(MessageType.FREE_VIRTUAL_IP, list(t.free_virtual_ips.values())),
        _registrations(t.node_keys.part(), t.node_snapshots.take(), guard, derived),
        *(
            _registrations(of.node_keys.part(), of.node_snapshots.take(), guard, derived)
            for of in t.imported.values()
        ),
        guard.encode(
            MessageType.COORDINATE_BATCH_UPDATE,
            [[row] for of_node in t.coordinates.values() for row in of_node.values()],
        ),
        guard.encode(MessageType.SESSION, list(t.sessions.values())),
        guard.encode(MessageType.KVS, t.kvs.part().values()),
        _tombstones(t.tombstones.part()),
        guard.encode(MessageType.AUTOPILOT, list(t.autopilot.values())),
        guard.encode(MessageType.CONNECT_CA, list(t.ca_roots.values())),
        guard.encode(
            MessageType.CONNECT_CA_PROVIDER_STATE,
            [*t.ca_provider_states.values(), *records.dump(t)],
        ),
        guard.encode(MessageType.CONNECT_CA_CONFIG, list(t.ca_config.values())),
        # Consul would allocate virtual IPs for entries that follow the system metadata.
        map(partial(hide_own_kind, reader), config_entries.dump(t, guard.note)),
        table.dump(t, guard.note),
        guard.encode(MessageType.FEDERATION_STATE, states),
        peerings.dump(t),
        kept.dump(t),
        guard.encode(MessageType.INDEX, index),
        derived.records(),
        iter([(MessageType.CHUNKING_STATE, chunks)]),
        guard.record(reader),
    ]


def _tombstones(indexes: SortedRows[int]) -> Iterator[tuple[MessageType, bytes]]:
    for key, index in indexes.items():
        yield MessageType.TOMBSTONE, encode(DirEntry(key=key, modify_index=index))


def _registrations(
    keys: Iterable[str],
    snapshot: ReadSnapshot[NodeRows],
    guard: _GuardCollector,
    derived: DerivedRows,
) -> Iterator[tuple[MessageType, bytes]]:
    for node, own_services, own_checks, _ in filter(None, map(snapshot.get, keys)):
        # They are copied before the first record, since the read snapshot's rows are only valid until then.
        services = own_services.copy()
        checks = own_checks.copy()
        derived.note_node(node.peer_name or "", node.node, services, checks)
        request = _node_request(node)
        yield MessageType.REGISTER, encode(guard.note(request))
        strings = chain(
            *(node.meta or {}).items(),
            *(node.tagged_addresses or {}).items(),
            astuple(node.locality) if node.locality else (),
        )
        if sum(map(len, strings)) > _REPEATED_BYTES_MAX:
            request = replace(
                request,
                node_meta=None,
                locality=UNSET,
                tagged_addresses=None,
                skip_node_update=True,
            )
        for _, service in sorted(services.items(), key=itemgetter(0)):
            yield MessageType.REGISTER, encode(replace(request, service=guard.note(service)))
        for _, check in sorted(checks.items(), key=itemgetter(0)):
            yield MessageType.REGISTER, encode(_check_request(request, guard.note(check)))


def _node_request(node: Node) -> RegisterRequest:
    return RegisterRequest(
        datacenter=node.datacenter,
        id=node.id,
        node=node.node,
        address=node.address,
        tagged_addresses=node.tagged_addresses,
        node_meta=node.meta,
        locality=node.locality,
        peer_name=node.peer_name,
        create_index=node.create_index,
        modify_index=node.modify_index,
    )


def _check_request(of_node: RegisterRequest, check: HealthCheck) -> RegisterRequest:
    sizes = accumulate(len(tag) + 1 for tag in check.service_tags or ())
    if check.service_id and any(size > _REPEATED_BYTES_MAX for size in sizes):
        check = replace(check, service_tags=None)
    if check.node != of_node.node:
        # The names differ in case, and Consul refuses a check unless they are equal.
        return replace(of_node, check=check, node=check.node, skip_node_update=True)
    return replace(of_node, check=check)
