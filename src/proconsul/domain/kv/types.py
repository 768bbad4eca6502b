"""The key-value store's structs (`agent/structs/structs.go`, `api/txn.go` for the operations)."""

from msgspec import Raw, field

from proconsul.domain.base import NIL, GoStruct, Uint64, bytes_of, raw_bytes
from proconsul.domain.options import QueryMeta, QueryOptions, WriteRequest

KV_SET = "set"
KV_DELETE = "delete"
KV_DELETE_CAS = "delete-cas"
KV_DELETE_TREE = "delete-tree"
KV_CAS = "cas"
KV_LOCK = "lock"
KV_UNLOCK = "unlock"
KV_GET = "get"
KV_GET_OR_EMPTY = "get-or-empty"
KV_GET_TREE = "get-tree"
KV_CHECK_SESSION = "check-session"
KV_CHECK_INDEX = "check-index"
KV_CHECK_NOT_EXISTS = "check-not-exists"
VALUE_NO_BYTES = "the value must be bytes"


class DirEntry(GoStruct, frozen=True, gc=False):
    """One key. `raw_value` is the value in its encoded form, and `value` has its bytes."""

    lock_index: Uint64 = 0
    key: str = ""
    flags: Uint64 = 0
    raw_value: Raw = NIL
    session: str = ""
    create_index: Uint64 = 0
    modify_index: Uint64 = 0

    @property
    def value(self) -> bytes:
        """The value; nil is b"". Raises `WireError` if a peer sent something else."""
        return bytes_of(self.raw_value)

    @classmethod
    def of(cls, key: str, value: bytes = b"", *, flags: int = 0, session: str = "",
           modify_index: int = 0) -> DirEntry:  # fmt: skip
        """Creates an entry. An empty value becomes nil, as in Consul's HTTP API."""
        return cls(
            key=key,
            raw_value=raw_bytes(value or None),
            flags=flags,
            session=session,
            modify_index=modify_index,
        )


class KVSRequest(WriteRequest, frozen=True, gc=False):
    """One operation. For a check-and-set, `dir_ent.modify_index` is the expected index."""

    datacenter: str = ""
    op: str = ""
    dir_ent: DirEntry = DirEntry()


class KeyRequest(QueryOptions, frozen=True, gc=False):
    """The request of `KVS.Get`, and of `KVS.List` with a prefix as key."""

    datacenter: str = ""
    key: str = ""


class KeyListRequest(QueryOptions, frozen=True, gc=False):
    """The request of `KVS.ListKeys`."""

    datacenter: str = ""
    prefix: str = ""
    separator: str = field(default="", name="Seperator")  # Go's spelling


class IndexedDirEntries(QueryMeta, frozen=True, gc=False):
    entries: list[DirEntry] | None = None


class IndexedKeyList(QueryMeta, frozen=True, gc=False):
    keys: list[str] | None = None


class TombstoneRequest(WriteRequest, frozen=True, gc=False):
    """Removes the tombstones of deleted keys up to `reap_index`."""

    datacenter: str = ""
    op: str = "reap"
    reap_index: Uint64 = 0
