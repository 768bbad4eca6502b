"""The RPCs and log commands with config entries (`agent/structs/config_entry.go`, `structs.go`).

Go's `ConfigEntry` is an interface. In msgpack, the kind is therefore written before an entry, and the whole
message is a byte field with msgpack inside (`MarshalBinary`). `proxy-defaults` are wrapped in this way once
more.
"""

from collections.abc import Iterator
from copy import replace
from typing import Any, Self, override

import msgspec
from msgspec import UNSET, Raw, UnsetType, field
from msgspec.structs import asdict

from proconsul.domain.base import (
    GoStruct,
    SelfMarshalled,
    bytes_of,
    decode,
    encode,
    raw_bytes,
    raw_head,
    view_of,
)
from proconsul.domain.catalog.access_logs import AccessLogs
from proconsul.domain.catalog.types import (
    EnvoyExtension,
    ExposeConfig,
    MeshGatewayConfig,
    TransparentProxyConfig,
)
from proconsul.domain.codec.decoding import (
    decode_large,
)
from proconsul.domain.codec.unknown_fields import decode_whole
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.destination import DestinationConfig
from proconsul.domain.mesh.config_entries.directories import DirectoryRecord
from proconsul.domain.mesh.config_entries.entry import ConfigEntryError
from proconsul.domain.mesh.config_entries.forms import make
from proconsul.domain.mesh.config_entries.opaque import (
    OpaqueEntry,
    lacking_fields,
    opaque,
    to_delete,
)
from proconsul.domain.mesh.config_entries.proxy_defaults import default_protocol
from proconsul.domain.mesh.config_entries.service_defaults import protocol_of
from proconsul.domain.mesh.requests import PeeredServiceName, ServiceId
from proconsul.domain.options import QueryMeta
from proconsul.util import unsupported
from proconsul.util.errors import WireError
from proconsul.wire import msgpack
from proconsul.wire.msgpack_depth import count_values, cut_deep_values

_MAPS = frozenset(bytes((first,)) for first in (*range(0x80, 0x90), 0xDE, 0xDF))
_ARRAY_OF_TWO = b"\x92"
"""With this msgpack header before them, one call decodes two consecutive values."""


class _ProxyWithProtocol(c.ProxyConfigEntry, frozen=True, gc=False):
    """Consul 1.16.4 checks new `proxy-defaults` against the chains by this field, and not by `Config`."""

    protocol: str | UnsetType = UNSET


def as_consul_checks(entry: c.ConfigEntry, struct: bytes) -> c.ConfigEntry:
    """Returns the entry of a command with the protocol that Consul's state machine takes it to have."""
    if isinstance(entry, c.ProxyConfigEntry):
        protocol = decode(struct, _ProxyWithProtocol).protocol
        if protocol is not UNSET:
            return replace(entry, config={"protocol": protocol})
    return entry


def pack(entry: c.ConfigEntry) -> Raw:
    """Encodes an entry as Go's codec writes the interface."""
    if isinstance(entry, c.ProxyConfigEntry) and default_protocol(entry) is not None:
        entry = _ProxyWithProtocol(**asdict(entry), protocol=protocol_of(None, entry))
    return _interface(entry.KIND, entry.struct if isinstance(entry, OpaqueEntry) else encode(entry))


def _interface(kind: str, struct: bytes) -> Raw:
    return raw_bytes(struct) if kind == c.PROXY_DEFAULTS else Raw(struct)


def _packed(kind: str, raw: Raw | bytes) -> tuple[bytes, type[c.ConfigEntry]]:
    """Returns the encoded struct of an entry, and its type."""
    try:
        return _struct(raw), type(make(kind, ""))
    except ConfigEntryError as error:
        raise WireError(str(error)) from error


def _struct(interface: Raw | bytes) -> bytes:
    """Returns the encoded struct in the result of `_interface`."""
    return bytes(interface) if _is_map(interface) else cut_deep_values(bytes_of(Raw(interface)))


def _is_map(value: Raw | bytes) -> bool:
    return bytes(memoryview(value)[:1]) in _MAPS


class _Values:
    """Reads the values of a message one after the other."""

    def __init__(self, data: bytes | memoryview) -> None:
        self._rest = view_of(data)

    def raw(self) -> bytes:
        size = msgpack.size_of_first(self._rest)
        found = self._rest[:size]
        self._rest = self._rest[size:]
        return bytes(found)

    def string(self) -> str:
        return msgpack.as_text(msgpack.unpack(self.raw()))


class _RequestBody(msgspec.Struct, frozen=True):
    Op: str = ""
    Datacenter: str = ""
    Entry: Raw = Raw(b"\xc0")
    Token: str = ""
    ProtectsExports: bool | UnsetType = UNSET


class _Request(msgspec.Struct, frozen=True, array_like=True):
    kind: Raw
    body: _RequestBody


def _read_request(data: bytes | memoryview) -> tuple[str, _RequestBody]:
    """Returns the kind and the body, which follow each other in `data`. Raises `WireError`."""
    request = decode(_ARRAY_OF_TWO + view_of(data), _Request)
    return str(view_of(request.kind), "utf-8", "surrogateescape"), request.body


class ConfigEntryRequest(SelfMarshalled, frozen=True, gc=False):
    """A request to write or delete `entry`. It is also the command in the log."""

    op: str
    datacenter: str
    entry: c.ConfigEntry
    token: str = ""
    dropped: tuple[str, ...] = ()
    """The fields that a sender has set and `entry` lacks."""
    protects_exports: bool | UnsetType = UNSET
    """False lets the command break exported chains. Only a leader sets it, and `from_wire` drops it."""

    @override
    def to_wire(self) -> bytes:
        body = _RequestBody(
            Op=self.op,
            Datacenter=self.datacenter,
            Entry=pack(self.entry),
            Token=self.token,
            ProtectsExports=self.protects_exports,
        )
        return _message(self.entry.KIND, body)

    @classmethod
    @override
    def from_wire(cls, data: bytes | memoryview) -> Self:
        kind, body = _read_request(data)
        if kind in unsupported.KINDS:  # they can only be deleted
            head = decode(_struct(body.Entry), c.ConfigEntry)
            entry = to_delete(kind, head.name, head.modify_index)
            return cls(body.Op, body.Datacenter, entry, body.Token)
        entry, unknown = decode_whole(*_packed(kind, body.Entry))
        dropped = (path for path in lacking_fields(unknown) if not path.endswith("Partition"))
        return cls(
            op=body.Op,
            datacenter=body.Datacenter,
            entry=entry,
            token=body.Token,
            dropped=tuple(dropped),
        )


def is_local_write(request: object) -> bool:
    """Returns True if a request of any type writes or deletes an entry that the primary does not own."""
    return isinstance(request, ConfigEntryRequest) and request.entry.KIND in c.LOCAL_KINDS


def _message(kind: str, body: _RequestBody) -> bytes:
    return bytes(raw_bytes(encode(kind) + encode(body)))


def open_request(data: bytes | memoryview) -> tuple[str, str, bytes]:
    """Returns a request's operation, the kind of its entry, and the encoded entry.

    The kind may be one that only later versions know. Raises `WireError`.
    """
    kind, body = _read_request(data)
    return body.Op, kind, _struct(body.Entry)


def protects_exports(data: bytes) -> bool | UnsetType:
    """Returns that field of an encoded request. Consul and our builds without peering do not set it."""
    return _read_request(data)[1].ProtectsExports


def count_request_values(data: bytes) -> int:
    """Does the same as `count_values` for a request, whose msgpack is wrapped in byte fields."""
    outer = count_values(b"\x92" + view_of(data))  # the kind and the body as a list
    return max(outer, count_values(open_request(data)[2]))


def wrapped_parts(data: bytes) -> Iterator[bytes]:
    """Yields the msgpack in a request's byte fields, each before it is decoded. Raises `WireError`."""
    yield bytes(view_of(data))
    values = _Values(data)
    values.string()
    if not _is_map(entry := decode(values.raw(), _RequestBody).Entry):
        yield bytes_of(entry)


def snapshot_record(kind: str, struct: bytes) -> bytes:
    """Returns the snapshot record of an entry, which is a request with nothing else."""
    return _message(kind, _RequestBody(Entry=_interface(kind, struct)))


class ConfigEntryDeleteResponse(GoStruct, frozen=True, gc=False):
    """The response to a deletion. Servers of Consul 1.8 send nothing, and always delete."""

    deleted: bool = True


class _Response(QueryMeta, SelfMarshalled, frozen=True, gc=False):
    """`QueryMeta` for responses with their own encoding."""

    def _meta(self) -> QueryMeta:
        return QueryMeta(**_fields_of(self))


def _as_byte_field(parts: list[bytes]) -> bytes:
    return b"".join([raw_head(sum(map(len, parts))), *parts])


def _fields_of(meta: QueryMeta) -> dict[str, Any]:
    return {name: getattr(meta, name) for name in QueryMeta.__struct_fields__}


class ConfigEntryResponse(_Response, frozen=True, gc=False):
    """One entry, or none."""

    entry: c.ConfigEntry | None = None

    @override
    def to_wire(self) -> bytes:
        head = encode("")
        if self.entry is not None:
            head = encode(self.entry.KIND) + encode(pack(self.entry))
        return bytes(raw_bytes(head + encode(self._meta())))

    @classmethod
    @override
    def from_wire(cls, data: bytes | memoryview) -> Self:
        values = _Values(data)
        kind = values.string()
        entry = decode(*_packed(kind, values.raw())) if kind else None
        return cls(entry=entry, **_fields_of(decode(values.raw(), QueryMeta)))


class _ListBody(QueryMeta, frozen=True):
    kind: str = ""
    entries: list[Raw] | None = None


class IndexedConfigEntries(_Response, frozen=True, gc=False):
    """All entries of one kind. With kind "", these are all entries, which Go sends, but cannot decode."""

    kind: str = ""
    entries: tuple[c.ConfigEntry, ...] = ()

    @override
    def to_wire(self) -> bytes:
        body = _ListBody(kind=self.kind, entries=[*map(pack, self.entries)], **_fields_of(self))
        return _as_byte_field([encode(len(self.entries)), encode(self.kind), encode(body)])

    @classmethod
    @override
    def from_wire(cls, data: bytes | memoryview) -> Self:
        values = _Values(data)
        values.raw()  # the number of entries
        kind = values.string()
        body = decode_large(values.raw(), _ListBody)
        entries = (_listed(kind or _kind_in(raw), raw) for raw in body.entries or ())
        return cls(kind=kind, entries=tuple(entries), **_fields_of(body))


def _listed(kind: str, raw: Raw) -> c.ConfigEntry:
    if kind in unsupported.KINDS:
        return opaque(kind, _struct(raw), [])
    return decode(*_packed(kind, raw))


class _Kind(GoStruct, frozen=True):
    kind: str = ""


def _kind_in(raw: Raw) -> str:
    """Returns the kind of an encoded entry. Only proxy defaults are not a map."""
    return decode(raw, _Kind).kind if _is_map(raw) else c.PROXY_DEFAULTS


class _ListAllMeta(QueryMeta, frozen=True):
    directories: tuple[DirectoryRecord, ...] | UnsetType = UNSET


class IndexedGenericConfigEntries(_Response, frozen=True, gc=False):
    """Entries of all kinds."""

    entries: tuple[c.ConfigEntry, ...] = ()
    opaque: tuple[OpaqueEntry, ...] = ()
    """Those with a kind or fields that we lack. If we know the kind, `entries` has the part that we know."""
    directories: tuple[DirectoryRecord, ...] | UnsetType = UNSET
    """Only ours: all records, for a secondary that has listed their name among the kinds."""

    def whole(self) -> list[c.ConfigEntry]:
        """Returns each entry once, with all its fields."""
        return list(
            {(entry.KIND, entry.name): entry for entry in (*self.entries, *self.opaque)}.values()
        )

    @override
    def to_wire(self) -> bytes:
        entries = [encode(entry.KIND) + encode(pack(entry)) for entry in self.whole()]
        meta = _ListAllMeta(directories=self.directories, **_fields_of(self))
        return _as_byte_field([encode(len(entries)), *entries, encode(meta)])

    @classmethod
    @override
    def from_wire(cls, data: bytes | memoryview) -> Self:
        values = _Values(data)
        entries: list[c.ConfigEntry] = []
        lacking = []
        for _ in range(decode(values.raw(), int)):
            kind = values.string()
            struct = _struct(values.raw())
            fields: list[str] = []
            if kind in c.ENTRY_TYPES:
                entry, unknown = decode_whole(struct, c.ENTRY_TYPES[kind])
                entries.append(entry)
                fields = lacking_fields(unknown)
            if fields or kind not in c.ENTRY_TYPES:
                lacking.append(opaque(kind, struct, fields))
        meta = decode_large(values.raw(), _ListAllMeta)
        return cls(entries=tuple(entries), opaque=tuple(lacking), **asdict(meta))


class UpstreamConfig(GoStruct, frozen=True, gc=False):
    upstream: ServiceId = ServiceId()
    config: dict[str, Any] | None = None


class NamedUpstreamConfig(GoStruct, frozen=True, gc=False):
    """Today's form of `UpstreamConfig`. The name `*` has the defaults for transparent proxies."""

    upstream: PeeredServiceName = PeeredServiceName()
    config: dict[str, Any] | None = None


class _ServiceConfigBody(QueryMeta, frozen=True, gc=False):
    proxy_config: dict[str, Any] | None = None
    upstream_configs: Any = None
    """Today a list of `NamedUpstreamConfig`. Before Consul 1.7, it was a map of the configs by name."""
    upstream_id_configs: list[UpstreamConfig] | None = field(default=None, name="UpstreamIDConfigs")
    mesh_gateway: MeshGatewayConfig = MeshGatewayConfig()
    expose: ExposeConfig = ExposeConfig()
    access_logs: AccessLogs | UnsetType = UNSET
    mode: str | UnsetType = UNSET
    transparent_proxy: TransparentProxyConfig | UnsetType = UNSET
    mutual_tls_mode: str | UnsetType = UNSET
    envoy_extensions: list[EnvoyExtension] | UnsetType | None = UNSET
    destination: DestinationConfig | UnsetType = UNSET
    meta: dict[str, str] | UnsetType | None = UNSET


class ServiceConfigResponse(_ServiceConfigBody, SelfMarshalled, frozen=True, gc=False):
    """The settings of a service's proxy and its upstreams, as config entries define them."""

    def configs_by_name(self, peer: str = "") -> dict[str, dict[str, Any] | None]:
        """Returns the settings of the local upstreams, or of those in one peer."""
        if not isinstance(self.upstream_configs, list):
            rows = () if peer else self.upstream_id_configs
            return {row.upstream.id: row.config for row in rows or ()}
        own = (row for row in self.upstream_configs if row.upstream.peer == peer)
        return {row.upstream.service_name.name: row.config for row in own}

    @override
    def to_wire(self) -> bytes:
        return _as_byte_field([encode(_ServiceConfigBody(**asdict(self)))])

    @classmethod
    @override
    def from_wire(cls, data: bytes | memoryview) -> Self:
        fields = asdict(decode(bytes_of(Raw(data)), _ServiceConfigBody))
        if isinstance(rows := fields["upstream_configs"], list):
            fields["upstream_configs"] = decode(encode(rows), list[NamedUpstreamConfig])
        return cls(**fields)
