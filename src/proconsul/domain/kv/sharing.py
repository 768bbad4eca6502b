"""The records, the command and the messages by which keys are shared with other datacenters (ADR 86).

A digest or a row hash has `HASH_BYTES` bytes. Lists of them travel as one byte field.
"""

from __future__ import annotations

from hashlib import sha256

from msgspec import Raw

from proconsul.domain.base import NIL, GoStruct, Uint64
from proconsul.domain.options import QueryMeta, QueryOptions
from proconsul.domain.system_metadata import Record
from proconsul.util.goquote import go_quote

HASH_BYTES = 16
ROW_OVERHEAD_BYTES = 24
"""The approximate size of an encoded row without its key and its value."""
SHARES_MAX = 64
KEYS_MAX = 100_000
BYTES_MAX = 64 << 20
"""The limits for one prefix. A datacenter applies its first copy in one step."""
EARLIER_MAX = 16
"""The number of promotions that a `SharedPrefix` records."""


class KeysVersion(GoStruct, frozen=True, gc=False):
    """A state of the keys at one primary, during one epoch of the federation."""

    primary: str = ""
    epoch: Uint64 = 0
    generation: Uint64 = 0
    index: Uint64 = 0
    """With `generation`, the primary's position in its log. A restore does not lower it."""
    digest: str = ""

    @property
    def term(self) -> tuple[str, int]:
        """Only the positions of versions with the same term can be compared."""
        return self.primary, self.epoch


class SharedPrefix(GoStruct, frozen=True, gc=False):
    """Proves that this datacenter has all keys of a prefix: the originals, or a read-only copy."""

    prefix: str = ""
    id: str = ""
    """It is random, and lasts until the sharing ends."""
    is_original: bool = False
    version: KeysVersion = KeysVersion()
    """What was copied. Of the originals, only the term is stored."""
    earlier: list[KeysVersion] | None = None
    """The copies with which promoted datacenters began, the newest last."""
    former_primaries: list[str] | None = None
    """The datacenters that have had the originals, and get a copy although the entry does not include them."""

    def inherits(self, copy: SharedPrefix, digest: str) -> bool:
        """Returns False if the sharing has ended and begun again since a copy with this `digest` was made.

        Another ID does not prove that, because a promoted datacenter may have missed the new beginning.
        """
        return copy.id == self.id or bool(self.earlier and not self.continues(copy, digest))

    def continues(self, copy: SharedPrefix, digest: str) -> bool:
        """Returns True if these keys descend from a copy whose content has `digest`.

        It is False if the copy has changes that a promoted datacenter never got.
        """
        ours = copy.version
        return self.version.term == ours.term or any(
            start.digest == digest
            or (ours.generation, ours.index) < (start.generation, start.index)
            for start in self.earlier or ()
            if start.term == ours.term
        )


SHARED_PREFIXES = Record("shared-prefix", SharedPrefix)


def record_key(prefix: str) -> str:
    """Returns the key of a prefix's record. Such keys ignore the case of letters, and prefixes do not."""
    return SHARED_PREFIXES.key(sha256(prefix.encode("utf-8", "surrogateescape")).hexdigest())


def overlaps(first: str, second: str) -> bool:
    """Returns True if some key has both prefixes."""
    return first.startswith(second) or second.startswith(first)


def read_only_message(prefix: str, primary: str) -> str:
    """Returns the error for a write to a copy."""
    return f"the keys under {go_quote(prefix)} are a read-only copy of those in {primary}: write them there"


class SharedRow(GoStruct, frozen=True, gc=False):
    """The part of a key that is copied. Locks and indexes belong to each datacenter."""

    key: str = ""
    flags: Uint64 = 0
    raw_value: Raw = NIL


class PrefixChange(GoStruct, frozen=True, gc=False):
    """The write or the deletion of a prefix's record."""

    prefix: str = ""
    record: str = ""
    """An encoded `SharedPrefix`, or "" to leave the keys as local ones."""
    expected: list[Uint64] | None = None
    """If set, the number of keys under the prefix and their highest index, as the leader has seen them."""


class KeyCopyRequest(GoStruct, frozen=True, gc=False):
    """One part of a command that changes copies. Nothing is applied before the last part."""

    operation: Uint64 = 0
    """It is random, and the same in all parts."""
    sequence: Uint64 = 0
    count: Uint64 = 1
    prefixes: list[PrefixChange] | None = None
    rows: list[SharedRow] | None = None
    deleted: list[str] | None = None


class KnownKeys(GoStruct, frozen=True, gc=False):
    """What a datacenter has of one prefix: the keys with the digest `base`, except in `buckets`."""

    prefix: str = ""
    base: str = ""
    raw_buckets: Raw = NIL
    """The numbers of buckets, one in each byte."""
    raw_hashes: Raw = NIL
    """The hashes of its rows in these buckets."""
    stored: str = ""
    """The digest of the copy that its applications see, or "" if they have none."""
    was_original: bool = False
    """True if it has the keys because it was their primary."""


class KeyChangesRequest(QueryOptions, frozen=True, gc=False):
    """The request of `KVS.SharedChanges`. It blocks while the response would have the same `tag`."""

    datacenter: str = ""
    site: str = ""
    """The calling datacenter."""
    tag: str = ""
    known: list[KnownKeys] | None = None


class ShareChanges(GoStruct, frozen=True, gc=False):
    """What a datacenter lacks of one prefix."""

    share: SharedPrefix = SharedPrefix()
    """The record for a complete copy. It has only the prefix if `is_suspended`."""
    is_suspended: bool = False
    overwrites: bool = False
    rows: list[SharedRow] | None = None
    raw_surplus: Raw = NIL
    """The hashes of the caller's rows that the primary does not have."""
    raw_digests: Raw = NIL
    """The digests of all buckets, if these changes are not complete."""


class KeyChanges(QueryMeta, frozen=True, gc=False):
    """All prefixes that the caller gets, at one moment. `shares` is empty if the request had this `tag`."""

    tag: str = ""
    shares: list[ShareChanges] | None = None
