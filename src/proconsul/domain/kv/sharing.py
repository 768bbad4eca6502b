"""The records and the command by which keys are shared with other datacenters.

See docs/design/replication.md.
"""

from collections.abc import Iterable
from hashlib import sha256
from typing import Annotated

from msgspec import Raw
from msgspec.structs import replace

from proconsul.compat.capabilities import Capability
from proconsul.domain.base import NIL, GoStruct, Uint64
from proconsul.domain.options import QueryOptions
from proconsul.domain.system_metadata import Record
from proconsul.util.goquote import go_quote

ROW_OVERHEAD_BYTES = 24
"""The approximate size of an encoded row without its key and its value."""
SHARES_MAX = 64
KEYS_MAX = 100_000
BYTES_MAX = 64 << 20
"""The limits for one prefix. A datacenter applies its first copy in one step."""
EARLIER_MAX = 16
"""The number of promotions that a `SharedPrefix` records."""
PAST_COPIES_MAX = 4 * SHARES_MAX
"""The number of released prefixes whose provenance is kept. The keys of older ones count as local keys."""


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

    def precedes(self, start: KeysVersion) -> bool:
        """Returns True if `start` includes all changes of this version."""
        if self.term != start.term:
            return False
        ours = self.generation, self.index
        theirs = start.generation, start.index
        if self.digest and start.digest:
            return ours < theirs or self.digest == start.digest
        return ours <= theirs


class Provenance(GoStruct, frozen=True, gc=False):
    """Records which version of the keys under a prefix this datacenter has held."""

    prefix: str = ""
    version: KeysVersion = KeysVersion()
    local_index: Uint64 = 0
    """A key with at most this modify index is still as it was copied. It is 0 unless this was a copy."""
    former_primaries: list[str] | None = None
    """The `former_primaries` of the prefix's record, if this datacenter held the originals."""


class SharedPrefix(GoStruct, frozen=True, gc=False):
    """Proves that this datacenter has all keys of a prefix: the originals, or a read-only copy.

    The fields of `KEY_PROVENANCE` have no guard. A leader that drops them copies less, and destroys nothing.
    """

    prefix: str = ""
    id: str = ""
    """It is random, and lasts while an entry has this prefix."""
    is_original: bool = False
    version: KeysVersion = KeysVersion()
    """What was copied. Of the originals, only the term is stored."""
    earlier: list[KeysVersion] | None = None
    """The copies with which promoted datacenters began, the newest last."""
    former_primaries: Annotated[list[str] | None, Capability.KEY_PROVENANCE] = None
    """The datacenters that had the originals, and get a copy although the entry does not include them."""
    ancestors: Annotated[list[Provenance] | None, Capability.KEY_PROVENANCE] = None
    """The copies from earlier primaries that were under other prefixes when this one was first shared."""
    replaces_promoted: Annotated[bool, Capability.KEY_PROVENANCE] = False
    """True if this prefix has replaced an overlapping one that an earlier primary began to share."""

    @property
    def has_changed_primary(self) -> bool:
        """True if an earlier primary has begun to share these keys, and nobody has ended that since."""
        return bool(self.earlier) or self.replaces_promoted

    def starts(self) -> list[Provenance]:
        """Returns the copies from earlier primaries from which these keys descend."""
        promoted = (Provenance(self.prefix, version) for version in self.earlier or ())
        return [*within(self.prefix, self.ancestors or ()), *promoted]


class MovedLocks(GoStruct, frozen=True, gc=False):
    """What a promotion has left to do for the locks on shared keys."""

    term: KeysVersion = KeysVersion()
    """The last term as the primary for which this datacenter has begun a delay."""
    prefixes: tuple[str, ...] = ()
    """No key under them can be locked. It is empty once the delay is over."""
    sessions: tuple[str, ...] = ()
    """In a former primary: the sessions that have lost a lock, and are not destroyed yet."""


MOVED_LOCKS = Record("moved-locks", MovedLocks)
SHARED_PREFIXES = Record("shared-prefix", SharedPrefix)
PAST_COPIES = Record("past-copies", list[Provenance], is_portable=True)
"""What this datacenter knew about prefixes whose records it has deleted, the newest last. It restricts no
write, so servers that ignore it may join."""


def within(prefix: str, rows: Iterable[Provenance]) -> list[Provenance]:
    """Returns what the rows say about the keys under a prefix. Digests that cover other keys are left out."""
    return [
        row
        if row.prefix.startswith(prefix)
        else replace(row, prefix=prefix, version=replace(row.version, digest=""))
        for row in rows
        if overlaps(row.prefix, prefix)
    ]


def newest_of(rows: Iterable[Provenance], limit: int) -> list[Provenance]:
    """Returns the last row for each prefix and term, in their order, and at most the last `limit` ones."""
    kept: dict[object, Provenance] = {}
    for row in rows:
        key = row.prefix, row.version.term
        kept.pop(key, None)
        kept[key] = row
    return list(kept.values())[-limit:]


def record_key(prefix: str) -> str:
    """Returns the key of a prefix's record. Such keys ignore the case of letters, and prefixes do not."""
    return SHARED_PREFIXES.key(sha256(prefix.encode("utf-8", "surrogateescape")).hexdigest())


def overlaps(first: str, second: str) -> bool:
    """Returns True if some key has both prefixes."""
    return first.startswith(second) or second.startswith(first)


def read_only_message(prefix: str, primary: str) -> str:
    """Returns the error for a write to a copy."""
    return f"the keys under {go_quote(prefix)} are a read-only copy of those in {primary}: write them there"


class SharingRequest(QueryOptions, frozen=True, gc=False):
    """Asks what a write of a key, or the deletion of a prefix, would do to shared keys."""

    datacenter: str = ""
    key: str = ""
    recurse: bool = False


class KeySharing(GoStruct, frozen=True, gc=False):
    """Where else a write would arrive, or why it would be refused."""

    read_only: str = ""
    """The refusal of a write to a copy, or ""."""
    prefixes: tuple[str, ...] = ()
    """The shared prefixes that the write would change."""
    copied_to: tuple[str, ...] = ()
    """The other datacenters that get the change, sorted."""


class SharedRow(GoStruct, frozen=True, gc=False):
    """The part of a key, or of another row, that is copied. Locks and indexes belong to each datacenter."""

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
