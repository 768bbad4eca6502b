"""The network messages of hashicorp/raft 1.1.2 (protocol version 3), and the pre-votes of version 1.7.

An older server closes a connection on which a pre-vote arrives.

A request is one type byte and a msgpack map. A response is a msgpack string (the error, or "") and a msgpack
map (nil after an error). Go's codec puts the fields of the embedded header into the same map, and sorts them
by name. After `InstallSnapshot` follow exactly `size` raw bytes. Follows `commands.go`, `net_transport.go`
and `configuration.go`.

hashicorp/raft 1.5 still reads the address fields of 1.1, and needs `AppendedAt` only for a metric, so we do
not send that. Checkpoints of its log verifier stay in the log, and are not applied.
"""

from collections.abc import Callable, Iterable
from enum import IntEnum
from functools import cache, lru_cache, partial
from typing import Any, Final

from msgspec import Struct, field

from proconsul.util.errors import WireError
from proconsul.util.naming import go_name
from proconsul.wire.msgpack import as_bytes, as_text, as_uint, pack, packer, unpack, unpack_small

PROTOCOL_VERSION: Final = 3
PROTOCOL_VERSION_MIN: Final = 0
SNAPSHOT_VERSION: Final = 1
SNAPSHOT_VERSION_MIN: Final = 0

MESSAGE_BYTES_MAX: Final = 256 << 20
"""The limit for one request. hashicorp/raft sends at most 64 entries, which Consul limits to about 512
KiB. It may also pass on larger entries that we wrote."""

ENTRY_BYTES_MAX: Final = 16 << 20
"""The limit for one entry, twice the size of our largest command."""

_CONFIGURATION_BYTES_MAX: Final = 256 << 10
"""The limit for a list of servers, which is decoded in one call."""

_FIELD_BYTES_MAX: Final = 512 << 10
"""The limit for all strings except the data of entries."""

ENTRIES_MAX: Final = 1024
"""The limit for one AppendEntries. Consul sends 64, and hashicorp/raft allows at most 1,024."""

SERVERS_MAX: Final = 1024
"""The limit for one configuration."""

UNSUPPORTED_PROTOCOL: Final = "operation not supported with current protocol version"


class RpcType(IntEnum):
    """The byte before a request."""

    APPEND_ENTRIES = 0
    REQUEST_VOTE = 1
    INSTALL_SNAPSHOT = 2
    TIMEOUT_NOW = 3
    REQUEST_PRE_VOTE = 4


class LogType(IntEnum):
    """The purpose of an entry. Every log contains these numbers, so they never change."""

    COMMAND = 0
    NOOP = 1
    ADD_PEER_DEPRECATED = 2
    REMOVE_PEER_DEPRECATED = 3
    BARRIER = 4
    CONFIGURATION = 5


class Suffrage(IntEnum):
    """Says whether a server's vote counts."""

    VOTER = 0
    NONVOTER = 1
    STAGING = 2


class Entry(Struct, frozen=True, gc=False):
    """One log entry. Raft reads `data` only if `type` is CONFIGURATION."""

    index: int
    term: int
    type: LogType
    data: bytes = b""
    extensions: bytes = b""


class RaftPeer(Struct, frozen=True):
    """One member. `id` is Consul's node UUID, and `address` its "ip:port"."""

    suffrage: Suffrage
    id: str
    address: str


class Configuration(Struct, frozen=True):
    """The members of the cluster, in no particular order and without duplicates."""

    servers: tuple[RaftPeer, ...] = ()


class AppendEntriesRequest(Struct, frozen=True, rename=go_name):
    """Replicates entries. A heartbeat has neither entries, nor a previous entry, nor a commit index."""

    term: int
    leader: bytes
    prev_log_index: int = field(default=0, name="PrevLogEntry")
    prev_log_term: int = 0
    entries: tuple[Entry, ...] | None = None
    leader_commit: int = field(default=0, name="LeaderCommitIndex")
    protocol_version: int = PROTOCOL_VERSION

    @property
    def is_heartbeat(self) -> bool:
        """True if followers answer without reading their log."""
        return not (self.prev_log_index or self.entries or self.leader_commit) and self.term > 0


class AppendEntriesResponse(Struct, frozen=True, rename=go_name):
    """`last_log` is the follower's last index before the append.

    With it, the leader finds the right place faster. `features` is a field of our own, which hashicorp/raft
    ignores: the follower's `Config.features`.
    """

    term: int
    last_log: int
    success: bool
    no_retry_backoff: bool = False
    protocol_version: int = PROTOCOL_VERSION
    features: int = 0


class RequestVoteRequest(Struct, frozen=True, rename=go_name):
    """Asks for a vote. `candidate` is an address, not an ID."""

    term: int
    candidate: bytes
    last_log_index: int
    last_log_term: int
    leadership_transfer: bool = False
    protocol_version: int = PROTOCOL_VERSION


class RequestVoteResponse(Struct, frozen=True, rename=go_name):
    """The response to `RequestVoteRequest`."""

    term: int
    granted: bool
    protocol_version: int = PROTOCOL_VERSION
    peers: bytes | None = None


class RequestPreVoteRequest(Struct, frozen=True, rename=go_name):
    """Asks whether the receiver would vote for the sender in `term`, without changing its state.

    `candidate` is the sender's address, and `candidate_id` its ID.
    """

    term: int
    candidate: bytes = field(name="Addr")
    candidate_id: bytes = field(name="ID")
    last_log_index: int
    last_log_term: int
    protocol_version: int = PROTOCOL_VERSION


class RequestPreVoteResponse(Struct, frozen=True, rename=go_name):
    """The response to `RequestPreVoteRequest`. `address` and `server_id` are the voter's."""

    term: int
    granted: bool
    address: bytes = field(default=b"", name="Addr")
    server_id: bytes = field(default=b"", name="ID")
    protocol_version: int = PROTOCOL_VERSION


class InstallSnapshotRequest(Struct, frozen=True, rename=go_name):
    """Announces `size` raw bytes of a snapshot whose last index is `last_log_index`."""

    term: int
    leader: bytes
    last_log_index: int
    last_log_term: int
    configuration: bytes
    configuration_index: int
    size: int
    peers: bytes | None = None
    snapshot_version: int = SNAPSHOT_VERSION
    protocol_version: int = PROTOCOL_VERSION


class InstallSnapshotResponse(Struct, frozen=True, rename=go_name):
    """The response to `InstallSnapshotRequest`. hashicorp/raft always sends version 0."""

    term: int
    success: bool
    protocol_version: int = 0


class TimeoutNowRequest(Struct, frozen=True, rename=go_name):
    """Tells a server to start an election immediately."""

    protocol_version: int = PROTOCOL_VERSION


class TimeoutNowResponse(Struct, frozen=True, rename=go_name):
    """The response to `TimeoutNowRequest`. hashicorp/raft always sends version 0."""

    protocol_version: int = 0


type RaftRequest = (
    AppendEntriesRequest
    | RequestVoteRequest
    | RequestPreVoteRequest
    | InstallSnapshotRequest
    | TimeoutNowRequest
)
type RaftResponse = (
    AppendEntriesResponse
    | RequestVoteResponse
    | RequestPreVoteResponse
    | InstallSnapshotResponse
    | TimeoutNowResponse
)


_REQUESTS: Final[dict[int, type[RaftRequest]]] = {
    RpcType.APPEND_ENTRIES: AppendEntriesRequest,
    RpcType.REQUEST_VOTE: RequestVoteRequest,
    RpcType.INSTALL_SNAPSHOT: InstallSnapshotRequest,
    RpcType.TIMEOUT_NOW: TimeoutNowRequest,
    RpcType.REQUEST_PRE_VOTE: RequestPreVoteRequest,
}
_TYPE_BYTES: Final = {type_: bytes((kind,)) for kind, type_ in _REQUESTS.items()}
_RESPONSES: Final[dict[type[RaftRequest], type[RaftResponse]]] = {
    AppendEntriesRequest: AppendEntriesResponse,
    RequestVoteRequest: RequestVoteResponse,
    InstallSnapshotRequest: InstallSnapshotResponse,
    TimeoutNowRequest: TimeoutNowResponse,
    RequestPreVoteRequest: RequestPreVoteResponse,
}


def encode_request(request: RaftRequest, lineage: bytes = b"") -> bytes:
    """Returns type byte and body. The caller sends the raw bytes after an InstallSnapshot.

    `lineage` is a field of our own (docs/design/consensus.md), which hashicorp/raft ignores.
    """
    return _TYPE_BYTES[type(request)] + _encode(request, "Lineage", lineage)


@lru_cache(maxsize=1)  # an idle follower gives the same response again and again
def encode_response(
    response: RaftResponse | None, error: str = "", server_id: bytes = b""
) -> bytes:
    """Returns the error string and the response, which is nil if there is none.

    `server_id` is the responder's, for the header of version 1.3.7. Earlier versions ignore it.
    """
    return pack(error) + (pack(None) if response is None else _encode(response, "ID", server_id))


def decode_request(rpc_type: int, value: Any) -> RaftRequest:
    """Converts an unpacked body, whose keys are `bytes`, to a request. Raises `WireError`."""
    if (type_ := _REQUESTS.get(rpc_type)) is None:
        raise WireError(f"unknown raft rpc type {rpc_type}")
    return _decode(value, type_)


def decode_response(request: RaftRequest, value: Any) -> RaftResponse | None:
    """Converts an unpacked body to the response to `request`; None if it is nil. Raises `WireError`."""
    return None if value is None else _decode(value, _RESPONSES[type(request)])


def decode_append_response(value: Any) -> AppendEntriesResponse:
    """Converts an unpacked body to the response to an AppendEntries. Raises `WireError`."""
    return _decode(value, AppendEntriesResponse)


def decode_responder_id(value: Any) -> bytes:
    """Returns the ID in the unpacked body of a response; empty if it has none. Raises `WireError`."""
    return b"" if value is None else short_bytes(_fields(value).get(b"ID"))


def decode_lineage(value: Any) -> bytes:
    """Returns the lineage in the unpacked body of a request; empty if it has none. Raises `WireError`."""
    return short_bytes(_fields(value).get(b"Lineage"))


@cache
def _layout(type_: type[RaftRequest | RaftResponse]) -> tuple[tuple[str, str], ...]:
    """Returns Go's and our names of the fields, in the order in which Go writes them."""
    return tuple(sorted(zip(type_.__struct_encode_fields__, type_.__struct_fields__, strict=True)))


def _encode(message: RaftRequest | RaftResponse, header: str, value: bytes) -> bytes:
    fields = {key: getattr(message, name) for key, name in _layout(type(message))}
    if value:
        fields[header] = value
    if fields.get("Features") == 0:
        del fields["Features"]
    if entries := fields.get("Entries"):
        fields["Entries"] = [_entry_fields(entry) for entry in entries]
    return pack(fields)


@cache
def _decoders[Message: Struct](
    type_: type[Message],
) -> tuple[tuple[bytes, Callable[[Any], Any]], ...]:
    """Returns the decoder of each field, with its name on the wire."""
    kinds = [type_.__annotations__[name] for name in type_.__struct_fields__]
    return tuple(
        (key.encode(), partial(as_uint, bits=_BITS[key]) if key in _BITS else _DECODERS[kind])
        for key, kind in zip(type_.__struct_encode_fields__, kinds, strict=True)
    )


def _decode[Message: Struct](value: Any, type_: type[Message]) -> Message:
    get = _fields(value).get
    return type_(*[decode(get(key)) for key, decode in _decoders(type_)])


def encode_configuration(configuration: Configuration) -> bytes:
    """Returns the `data` of a CONFIGURATION entry, which a snapshot's request also contains."""
    servers = [
        {"Address": server.address, "ID": server.id, "Suffrage": int(server.suffrage)}
        for server in configuration.servers
    ]
    return pack({"Servers": servers or None})


def decode_configuration(data: bytes) -> Configuration:
    """Decodes the result of `encode_configuration`. Raises `WireError`."""
    servers = _fields(_members(data)).get(b"Servers") or ()
    if not isinstance(servers, list | tuple):
        raise WireError("raft configuration: Servers is not a list")
    return Configuration(tuple(_server(_fields(server)) for server in servers))


def encode_peers(configuration: Configuration) -> bytes:
    """Returns the voters' addresses in the format of protocol version 0, which snapshots still contain."""
    return pack([s.address for s in configuration.servers if s.suffrage is Suffrage.VOTER])


def decode_peers(data: bytes) -> Configuration:
    """Decodes the format of protocol version 0, in which the IDs are the addresses."""
    peers = _members(data) or ()
    if not isinstance(peers, list | tuple):
        raise WireError("raft peers: not a list")
    return Configuration(
        tuple(RaftPeer(Suffrage.VOTER, as_text(peer), as_text(peer)) for peer in peers)
    )


def _members(data: bytes) -> Any:
    """Decodes a list of members in either format."""
    if len(data) > _CONFIGURATION_BYTES_MAX:
        raise WireError(f"raft configuration is larger than {_CONFIGURATION_BYTES_MAX} bytes")
    return unpack_small(data, SERVERS_MAX)


def encode_entry(entry: Entry) -> bytes:
    """Returns one encoded entry, for a log store."""
    return pack(_entry_fields(entry))


def encode_entries(entries: Iterable[Entry]) -> dict[int, bytes]:
    """Returns the result of `encode_entry` for each entry, by index."""
    encode = packer()
    return {entry.index: encode(_entry_fields(entry)) for entry in entries}


def decode_entry(data: bytes | memoryview) -> Entry:
    """Decodes the result of `encode_entry`. Raises `WireError`."""
    return _entry(unpack(data, items_max=16))


def _entry_fields(entry: Entry) -> dict[str, object]:
    return {
        "Data": entry.data or None,
        "Extensions": entry.extensions or None,
        "Index": entry.index,
        "Term": entry.term,
        "Type": int(entry.type),
    }


def _fields(value: Any) -> dict[bytes, Any]:
    if not isinstance(value, dict):
        raise WireError(f"raft message: expected a map, got {type(value).__name__}")
    return value


def short_bytes(value: Any) -> bytes:
    """Converts an unpacked string that is not the data of an entry. Raises `WireError` if it is too long."""
    if len(data := as_bytes(value)) > _FIELD_BYTES_MAX:
        raise WireError(f"raft message: a string of {len(data)} bytes is too long")
    return data


def _flag(value: Any) -> bool:
    if value is None or isinstance(value, bool):
        return bool(value)
    raise WireError("raft message: a flag is not a boolean")


def _server(f: dict[bytes, Any]) -> RaftPeer:
    try:
        suffrage = Suffrage(as_uint(f.get(b"Suffrage"), 31))
    except ValueError as error:
        raise WireError(f"raft configuration: unknown suffrage {f.get(b'Suffrage')}") from error
    return RaftPeer(suffrage, as_text(f.get(b"ID")), as_text(f.get(b"Address")))


def _entry(value: Any) -> Entry:
    f = _fields(value)
    kind = f.get(b"Type", 0)
    log_type = _LOG_TYPES.get(kind) if type(kind) is int else None
    if log_type is None:
        shown = kind if type(kind) is int else type(kind).__name__
        raise WireError(f"raft entry: unknown log type {shown}")
    return Entry(
        as_uint(f.get(b"Index")),
        as_uint(f.get(b"Term")),
        log_type,
        as_bytes(f.get(b"Data")),
        as_bytes(f.get(b"Extensions")),
    )


def _entries(value: Any) -> tuple[Entry, ...] | None:
    if value is None:
        return None
    if not isinstance(value, list) or len(value) > ENTRIES_MAX:
        raise WireError("raft AppendEntries: Entries is no list, or too long")
    entries = tuple(map(_entry, value))
    for entry in entries:
        if len(entry.data) > ENTRY_BYTES_MAX or len(entry.extensions) > _FIELD_BYTES_MAX:
            raise WireError(f"raft AppendEntries: entry {entry.index} is too long")
    return entries


_LOG_TYPES: Final[dict[int, LogType]] = {int(kind): kind for kind in LogType}

_BITS: Final = {"ProtocolVersion": 31, "SnapshotVersion": 31, "Size": 63}
"""The size of numbers that have fewer than 64 bits."""
_DECODERS: Final[dict[object, Callable[[Any], Any]]] = {
    int: as_uint,
    bool: _flag,
    bytes: short_bytes,
    bytes | None: lambda value: None if value is None else short_bytes(value),
    tuple[Entry, ...] | None: _entries,
}
"""The decoders by the annotations of the fields."""
