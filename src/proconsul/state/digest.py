"""Computes digests that are equal for replicas with equal rows, however they came by them.

This is not a checksum of a snapshot, whose bytes depend on the order of writes and on the program that
encoded a row. The hashes of a table's rows are added up (Bellare and Micciancio's AdHash), so that no table
has to be sorted. That detects accidents. It is not meant to resist an attacker who controls a server.

A table's digest is an HMAC of the sum of its rows' SHA-256 hashes, under the checkpoint's key. Rows are
hashed without zero values, since the form of empty values depends on history. The digest omits what correct
replicas may disagree about:

- the data that a restore by Consul derives anew, the modify index of a service's check, and all lookup tables
  and caches
- the indexes of blocking queries, except the three that commands read
- `Locality` and `SocketPath` in the catalog, and the legacy `Type` of a token with policies, because Consul
  loses them
- unknown fields, and the records that we only keep for Consul.

See docs/design/consensus.md.
"""

import hmac
from array import array
from collections.abc import Iterable, Iterator, Mapping
from hashlib import sha256
from itertools import chain
from typing import Any

import msgspec
from msgspec import UNSET, Raw, Struct
from msgspec.structs import astuple, replace

from proconsul.domain.base import ZERO_TIME, bytes_of, encode, is_byte_field, view_of
from proconsul.domain.catalog.types import HealthCheck
from proconsul.domain.kv.types import DirEntry
from proconsul.domain.mesh.config_entries.kinds import BoundAPIGatewayConfigEntry, ConfigEntry
from proconsul.domain.mesh.config_entries.status import ControlledEntry, EntryStatus
from proconsul.state.acl import BOOTSTRAP
from proconsul.state.read_snapshots import ReadSnapshot
from proconsul.state.sorted_rows import SortedRows
from proconsul.state.table import TABLES, TOKENS
from proconsul.state.tables import CA_PROVIDER_SERIAL, CA_ROOTS, NodeRows, Tables
from proconsul.util.steps import Steps

type Digests = dict[str, str]
"""Hexadecimal digests by the name of the table."""

DIGEST_VERSION = 3
"""Raise it if the same log can give other digests than before. Different versions are not compared."""
PLAIN_TABLES = (
    "sessions", "federation_states", "ca_roots", "ca_config", "ca_provider_states", "portable_records",
    "autopilot", "config_entries", "virtual_ips", "free_virtual_ips", "peerings", "trust_bundles",
    "peering_secrets",
)  # fmt: skip
"""The attributes of `Tables` that map keys to immutable rows."""

_COUNTERS = (BOOTSTRAP, CA_ROOTS, CA_PROVIDER_SERIAL)
"""The entries of the index table that commands read. The others only serve blocking queries."""
_STEP_BYTES = 4 << 10
_ZERO_TIME = bytes_of(ZERO_TIME)
_pack = msgspec.msgpack.Encoder().encode


def digest(tables: Tables, key: bytes) -> Steps[Digests]:
    """Returns the steps that hash the state as it is at this call. Later writes do not show.

    The result reveals nothing about the rows without `key`.
    """
    return _hash_tables(_freeze(tables), key)


def _hash_tables(tables: Mapping[str, Iterable[bytes]], key: bytes) -> Steps[Digests]:
    digests: Digests = {}
    step_bytes = 0
    for name, rows in tables.items():
        total = 0
        for row in rows:
            total += int.from_bytes(sha256(row).digest())
            step_bytes += len(row)
            if step_bytes >= _STEP_BYTES:
                step_bytes = 0
                yield
        digests[name] = hmac.digest(key, f"{name}:{total:x}".encode(), "sha256").hex()
    return digests


def _freeze(t: Tables) -> dict[str, Iterable[bytes]]:
    """Returns the encoded rows of each table. As for a snapshot, copies happen here and encoding later."""
    imported = [
        _catalog(peer, of.node_keys.part(), of.node_snapshots.take())
        for peer, of in t.imported.items()
    ]
    rows: dict[str, Iterable[object]] = {
        "catalog": _catalog("", t.node_keys.part(), t.node_snapshots.take()),
        "imported": chain.from_iterable(imported),
        "coordinates": [row for of_node in t.coordinates.values() for row in of_node.values()],
        "tombstones": t.tombstones.part().items(),
        "counters": [(name, t.max_index(name)) for name in _COUNTERS],
        "kept": [key[:3] for keys in t.kept.values() for key in keys if isinstance(key, tuple)],
        **{name: getattr(t, name).copy().items() for name in PLAIN_TABLES},
        **{
            table.index: table.rows(t).copy().items()
            for table in TABLES.values()
            if table is not TOKENS
        },
    }
    # A restore drops a configuration without a provider, which Consul 1.3 could store.
    rows["ca_config"] = [item for item in t.ca_config.items() if item[1].provider]
    rows["config_entries"] = (
        (key, _comparable_entry(row)) for key, row in t.config_entries.copy().items()
    )
    # Consul 1.16 drops a token's type, which only repeats its link to the management policy.
    rows[TOKENS.index] = (
        (secret, replace(token, type="") if token.policies else token)
        for secret, token in TOKENS.rows(t).copy().items()
    )
    encoded = {name: map(_pack, map(_canonical, table)) for name, table in rows.items()}
    return {"kvs": _keys(t.kvs.part()), **encoded}


def _keys(table: SortedRows[DirEntry]) -> Iterator[bytes]:
    """Yields runs of keys. There may be millions, and this is five times as fast as `_canonical`."""
    run = bytearray()
    for row in table.values():
        value = row.raw_value
        run += _pack((
            row.key.encode("utf-8", "surrogateescape"),
            row.session and _canonical(row.session),
            view_of(value) if is_byte_field(value) else value,
            row.flags, row.lock_index, row.create_index, row.modify_index,
        ))  # fmt: skip
        if len(run) >= _STEP_BYTES:
            yield bytes(run)
            run.clear()
    yield bytes(run)


def _catalog(peer: str, keys: Iterable[str], snapshot: ReadSnapshot[NodeRows]) -> Iterator[object]:
    """Yields the rows without the fields that Consul loses, and without their spelling of the peer."""
    for key in keys:
        if (rows := snapshot.get(key)) is None:
            continue
        node, services, checks, _ = rows
        # The read snapshot's groups are only valid until the first row is yielded.
        services = services.copy()
        checks = checks.copy()
        yield peer, key, replace(node, locality=UNSET, peer_name=UNSET)
        for service in services.values():
            yield peer, key, replace(service, locality=UNSET, socket_path=UNSET, peer_name=UNSET)
        for check in checks.values():
            yield peer, key, _without_copies(check)


def _comparable_entry(entry: ConfigEntry) -> ConfigEntry:
    if isinstance(entry, BoundAPIGatewayConfigEntry):
        # The snapshots of earlier builds lack the services, which follow from the routes.
        return replace(entry, services=None)
    if isinstance(entry, ControlledEntry):
        # Consul's leader sorts the stored conditions in place, so its snapshots differ from its log.
        conditions = sorted(entry.status.conditions or (), key=lambda row: _pack(_canonical(row)))
        return replace(entry, status=EntryStatus(conditions))
    return entry


def _without_copies(check: HealthCheck) -> HealthCheck:
    """Other programs' snapshots refresh the copies, which decide whether a later write raises the index."""
    if not check.service_id:
        return replace(check, peer_name=UNSET)
    return replace(check, service_name="", service_tags=None, modify_index=0, peer_name=UNSET)


def _canonical(value: Any) -> Any:
    """Returns lists, bytes and numbers. Values that Go's codec does not tell apart have the same form."""
    match value:
        case str():
            return value.encode("utf-8", "surrogateescape")
        case int() | float() | bytes() | None:
            return value
        case Struct():
            return _fields(value)
        case list() | tuple():
            return list(map(_canonical, value))
        case dict():
            return sorted(_pack(_canonical(item)) for item in value.items())
        case Raw() if is_byte_field(value):
            content = bytes_of(value)
            return b"" if content == _ZERO_TIME else content
        case _:
            return encode(value)


def _fields(row: Struct) -> list[object]:
    """Returns the names and values of the fields that are not zero. Go reads a missing field as zero."""
    fields: list[object] = []
    for name, value in zip(row.__struct_encode_fields__, astuple(row), strict=True):
        if not value:
            continue
        form: object
        if type(value) is float:
            form = array("f", (value,))[0]  # some of Go's fields are float32
        elif name == "SidecarService":
            form = _canonical(_without_zeros(value))  # Go has a struct where we keep a map
        else:
            form = _canonical(value)
        if form:
            fields += name, form
    return fields


def _without_zeros(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: kept for key, item in value.items() if (kept := _without_zeros(item))}
    if isinstance(value, list):  # Go reads nil as a zero item
        return [_without_zeros(item) or None for item in value]
    return value
