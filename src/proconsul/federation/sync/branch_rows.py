"""A branch's view of the encoded rows (docs/design/branches.md).

Most rows have the same copy in all branches, except for the secret of a token. So the primary keeps that copy
once, and derives a branch's row when it is hashed or sent. For each branch, only the hashes stay in memory.

One tree for all branches would be cheaper, but a branch could not tell from its hashes whether the stored
secrets are the derived ones. The primary resolves intentions that name the called site for each branch. A
change of a group, and of the intentions that it causes there, are thus one commit.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

from msgspec import Raw

from proconsul.domain.acl.branch_secrets import derive_secret
from proconsul.domain.base import NIL, GoStruct, encode, raw_bytes
from proconsul.domain.kv.sharing import SharedRow
from proconsul.state.sorted_rows import SortedRows

UNNAMED = "\0"
"""A branch name that no row can contain. Its copy of a row is the one for all branches that the row omits."""


class WithSecret(GoStruct, frozen=True, gc=False):
    """The value of a token's row."""

    secret: str = ""
    token: Raw = NIL
    """The encoded token without its secret."""


class BranchValues(NamedTuple):
    """The values that branches get of one row. None means that a branch does not get the row."""

    usual: bytes | None
    """The value for every branch that is not in `named`."""
    named: dict[str, bytes | None]
    """By branch: the values that differ from `usual`."""
    secret: str | None = None
    """The real secret, if the row is a token. A branch gets only a secret that is derived from it."""

    def of(self, branch: str) -> bytes | None:
        """Returns the value that one branch gets."""
        return self.named.get(branch, self.usual)


def branch_values(
    copy: Callable[[str], bytes | None], named: Iterable[str], secret: str | None = None
) -> BranchValues | None:
    """Returns the results of `copy(branch)`, or None if no branch gets the row.

    `named` must include each branch for which the result differs from that for `UNNAMED`.
    """
    usual = copy(UNNAMED)
    others = {branch: value for branch in named if (value := copy(branch)) != usual}
    return None if usual is None and not others else BranchValues(usual, others, secret)


class BranchRows(NamedTuple):
    """The `RowTable` of one branch."""

    copies: SortedRows[BranchValues]
    branch: str
    incarnation: int

    def get(self, key: str, /) -> SharedRow | None:
        """Returns the branch's row with this key, or None."""
        return self._row(key, self.copies.get(key))

    def differences(
        self, other: BranchRows, /
    ) -> Iterator[tuple[str, SharedRow | None, SharedRow | None]]:
        """Yields each key whose rows differ, with the row here and that in `other`."""
        for key, ours, theirs in self.copies.differences(other.copies):
            old = self._row(key, ours)
            new = self._row(key, theirs)
            if old != new:
                yield key, old, new

    def _row(self, key: str, copies: BranchValues | None) -> SharedRow | None:
        if copies is None or (value := copies.of(self.branch)) is None:
            return None
        if copies.secret is not None:
            secret = derive_secret(copies.secret, self.branch, self.incarnation)
            value = encode(WithSecret(secret, Raw(value)))
        return SharedRow(key, 0, raw_bytes(value))
