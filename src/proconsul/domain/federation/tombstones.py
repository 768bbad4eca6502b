"""The tombstones that remain of pruned machines in the membership record (docs/design/membership-record.md).

Copies of the record are merged by union, so a deleted row would return from any old copy or snapshot. A
*tombstone* prevents that. It is a hash of 10 bytes, the *fingerprint*, of one identity, such as a key. It
counts as a revocation, and a merge drops the rows that it *covers*. Tombstones are never deleted, so rows and
tombstones form a two-phase set (Shapiro et al., 2011). `pruning` decides which ones are written.

    the tombstone of    covers
    a key               its machine's row, generation and declarations, and the key's revocation
    an enrolment        its grants, its revocation, and the notes about it, such as `spared/ENROLMENT`
    a token             the token's row and its revocation
    an invitation       its revocation
    a name              no row. It refuses only tokens and gossip that name no enrolment

No tombstone covers the revocation of a signer, or the permanent revocation that a pruned server keeps.

A branch must not be able to prune another site's machines. So other datacenters store its batches as
*scoped*. A scoped tombstone covers only the rows of that branch, in the incarnation that has written it or an
earlier one. It never covers a token's row. For example, a scoped tombstone from incarnation 0 of `shop7` does
not cover the same key in `dc1`, nor in incarnation 1 of `shop7`. A tombstone without a scope counts
everywhere.

Keys are random, so some bytes of each must stay. The index of the tombstones takes about 500 bytes of memory
for each machine. A causal context would refuse neither a new enrolment of an old key nor a restored token,
and a restored primary would reuse its sequence numbers. A full Bloom filter would revoke living machines.
Tombstones are unsigned, because signers retire and a restored primary must accept them from any survivor.
"""

import hashlib
import re
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from copy import replace
from functools import cached_property

from msgspec import Struct, json

from proconsul.domain.enrolment.declarations import Declarations
from proconsul.domain.enrolment.grants import Grant
from proconsul.domain.federation.membership_rows import (
    NOTES,
    SCOPE_END,
    UNLISTED_KEYS,
    Generation,
    ListedMachine,
    ListedToken,
    Revocation,
    Revoked,
)
from proconsul.domain.system_metadata import Record

FINGERPRINT_BYTES = 10
"""A collision would revoke an innocent identity, and would never admit one."""
NAME = "name"
"""The kind of tombstone for `DATACENTER/INCARNATION/NODE`. It does not keep a successor from the name."""
_SCOPED = re.compile(rf"([a-z0-9_-]+)@([0-9]{{1,18}}){SCOPE_END}(.*)")


def fingerprint(kind: str, subject: str) -> bytes:
    """Returns the tombstone of an identity. `kind` is one of `Revoked`, `NAME` or `ended_grants.CUTOFF`."""
    name = f"proconsul tombstone {kind}/{subject}".encode(errors="replace")
    return hashlib.sha256(name).digest()[:FINGERPRINT_BYTES]


def name_subject(place: tuple[str, int, str]) -> str:
    """Returns the subject of the kind `NAME` for the place of a machine or a token."""
    return "/".join(map(str, place))


def unpack(packed: bytes) -> Iterator[bytes]:
    """Yields the fingerprints that were concatenated."""
    starts = range(0, len(packed), FINGERPRINT_BYTES)
    return (packed[start : start + FINGERPRINT_BYTES] for start in starts)


class TombstoneGroup(Struct, frozen=True, order=True, omit_defaults=True):
    """Concatenated fingerprints with the same history.

    The other fields are set for enrolments and cutoffs. They preserve the counts of used invitations and of
    closed connections, which the dropped rows have provided before.
    """

    fingerprints: bytes = b""
    invitations: tuple[str, ...] = ()
    """Each enrolment has spent a use of these."""
    is_cut: bool = False
    """True if the revocation of each one has ended open connections."""
    services: tuple[str, ...] = ()
    """The services whose connections were ended."""
    ends_tunnels: bool = False
    """True if each one `is_cut`, and may have opened a tunnel."""


class TombstoneBatch(Struct, frozen=True, omit_defaults=True, dict=True):
    """An immutable row with the tombstones of machines from one incarnation of a datacenter."""

    datacenter: str
    incarnation: int
    groups: tuple[TombstoneGroup, ...]
    at_s: int = 0
    """It only selects the batches that the primary endorses."""
    is_scoped: bool = False
    """True if it covers only that branch's rows. The branch itself stores it without this mark."""

    @cached_property
    def id(self) -> str:
        return hashlib.sha256(json.encode(self)).hexdigest()[:32]

    @cached_property
    def size(self) -> int:
        """The length of the encoded row in bytes."""
        return len(json.encode(self))

    def fingerprints(self) -> Iterator[bytes]:
        """Yields the fingerprints of all groups."""
        for group in self.groups:
            yield from unpack(group.fingerprints)

    def with_scope(self, *, is_scoped: bool) -> TombstoneBatch:
        """Returns the row as it is stored outside its branch, or inside."""
        return self if is_scoped == self.is_scoped else replace(self, is_scoped=is_scoped)

    def merged(self, _other: TombstoneBatch) -> TombstoneBatch:
        """Returns the row itself, because its ID is the hash of its content."""
        return self


TOMBSTONES = Record("tombstones", TombstoneBatch)


class TombstoneTable(dict[str, TombstoneBatch]):
    """Batches by their IDs, with an index. It is never changed once it is built.

    If a `covers_*` method is true for a row, it is also true for all earlier versions of that row. The merge
    would not be associative otherwise.
    """

    def __init__(self) -> None:
        super().__init__()
        self._incarnations: dict[str, dict[bytes, int]] = {}
        """By branch, or "" without a scope: the last incarnation that has written each fingerprint."""

    @classmethod
    def of(cls, batches: Mapping[str, TombstoneBatch]) -> TombstoneTable:
        """Returns the batches as a table. That costs nothing if they are one."""
        return batches if isinstance(batches, cls) else cls().merged(batches)

    def merged(self, batches: Mapping[str, TombstoneBatch]) -> TombstoneTable:
        """Returns the union; this table itself if no batch is new."""
        if batches is self or batches.keys() <= self.keys():
            return self
        result = TombstoneTable()
        result.update({**batches, **self})
        changed: dict[str, dict[bytes, int]] = {}
        for batch in (row for key, row in batches.items() if key not in self):
            branch = batch.datacenter if batch.is_scoped else ""
            if branch not in changed:
                changed[branch] = self._incarnations.get(branch, {}).copy()
            index = changed[branch]
            for value in batch.fingerprints():
                index[value] = max(batch.incarnation, index.get(value, 0))
        result._incarnations = self._incarnations | changed
        return result

    def has(self, kind: str, subject: str, datacenter: str = "", incarnation: int = 0) -> bool:
        """Returns True if an identity has a tombstone.

        A tombstone without a scope always counts. A scoped one counts only if `datacenter` is its branch, and
        if `incarnation` is not later than the one that has written it.
        """
        if not self:
            return False
        value = fingerprint(kind, subject)
        scoped = self._incarnations.get(datacenter, {})
        return value in self._incarnations.get("", ()) or scoped.get(value, -1) >= incarnation

    def containing(self, kind: str, subject: str, datacenter: str) -> list[TombstoneBatch]:
        """Returns the batches of a datacenter that have pruned an identity."""
        if not self.has(kind, subject, datacenter):
            return []
        value = fingerprint(kind, subject)
        return [
            batch
            for batch in self.of_datacenter(datacenter)
            if any(value in group.fingerprints for group in batch.groups)
        ]

    def of_datacenter(self, datacenter: str) -> list[TombstoneBatch]:
        """Returns the batches of all incarnations of a datacenter."""
        return [batch for batch in self.values() if batch.datacenter == datacenter]

    def users_of(self, invitation: str, datacenter: str) -> set[bytes]:
        """Returns the fingerprints of the enrolments that have spent a use of an invitation."""
        return {
            value
            for batch in self.of_datacenter(datacenter)
            for group in batch.groups
            if invitation in group.invitations
            for value in unpack(group.fingerprints)
        }

    @cached_property
    def cut_services(self) -> Counter[str]:
        """For each service, how many tombstones stand for closed connections. Scoped batches do not count."""
        cuts = {
            (name, value)
            for batch in self.values()
            for group in batch.groups
            for name in (() if batch.is_scoped else group.services)
            for value in unpack(group.fingerprints)
        }
        return Counter(name for name, _ in sorted(cuts))

    @cached_property
    def cut_callees(self) -> Counter[tuple[tuple[str, int], str]]:
        """Like `cut_services`, for each datacenter and incarnation."""
        cuts = {
            ((batch.datacenter, batch.incarnation), name, value)
            for batch in self.values()
            for group in batch.groups
            for name in (() if batch.is_scoped else group.services)
            for value in unpack(group.fingerprints)
        }
        return Counter(cut[:2] for cut in cuts)

    @cached_property
    def cut_machines(self) -> Counter[tuple[str, int]]:
        """How many pruned machines have ended connections, by datacenter and incarnation."""
        return self._count(lambda group: group.is_cut)

    @cached_property
    def cut_tunnels(self) -> Counter[tuple[str, int]]:
        """How many pruned machines have ended tunnels, by datacenter and incarnation."""
        return self._count(lambda group: group.ends_tunnels)

    def _count(self, counts: Callable[[TombstoneGroup], bool]) -> Counter[tuple[str, int]]:
        cuts = {
            (batch.datacenter, batch.incarnation, value)
            for batch in self.values()
            for group in batch.groups
            for value in (unpack(group.fingerprints) if counts(group) else ())
        }
        return Counter(cut[:2] for cut in cuts)

    def has_name(self, place: tuple[str, int, str]) -> bool:
        """Returns True if a pruned machine had this name. `place` is (datacenter, incarnation, node)."""
        return self.has(NAME, name_subject(place), *place[:2])

    def has_enrolment(self, row: ListedMachine | ListedToken) -> bool:
        """Returns True if the row's enrolment was pruned."""
        return self.has(Revoked.MACHINE, row.enrolment_id, row.datacenter, row.incarnation)

    def covers_machine(self, row: ListedMachine) -> bool:
        """Returns True if the machine's key has a tombstone. That of its enrolment is not enough."""
        return self.has(Revoked.KEY, row.key_id, row.datacenter, row.incarnation)

    def covers_own_row(self, row: Generation | Declarations) -> bool:
        """Returns True if the key that has signed this row has a tombstone.

        Such a row names no incarnation, so a scoped tombstone from any incarnation of its branch counts.
        """
        return self.has(Revoked.KEY, row.key_id, row.datacenter)

    def covers_token(self, row: ListedToken) -> bool:
        return self.has(Revoked.TOKEN, row.id)

    def covers_grant(self, row: Grant) -> bool:
        return self.has(Revoked.MACHINE, *_unscoped(row.enrolment_id))

    def covers_revocation(self, row: Revocation) -> bool:
        """Returns True if a merge drops this revocation, because a tombstone has taken its place.

        A subject with a slash, such as `INVITATION/ENROLMENT` or `ENROLMENT/SERVICE`, is a note about a
        machine. It is dropped if the enrolment, on whichever side of the slash, has a tombstone. A scoped
        tombstone covers only a subject with its branch's scope.
        """
        if row.kind is Revoked.SIGNER or row.is_permanent or row.id == UNLISTED_KEYS.id:
            return False
        subject, branch, incarnation = _unscoped(row.subject)
        first, slash, second = subject.partition("/")
        if not slash or row.kind in (Revoked.KEY, Revoked.TOKEN):
            return self.has(row.kind, subject, branch, incarnation)
        enrolment_id = second if row.kind is Revoked.INVITATION or first in NOTES else first
        return self.has(Revoked.MACHINE, enrolment_id, branch, incarnation)


def _unscoped(subject: str) -> tuple[str, str, int]:
    """Returns the subject without its scope, and the branch and the incarnation of that scope."""
    found = _SCOPED.fullmatch(subject)
    return (found[3], found[1], int(found[2])) if found else (subject, "", 0)
