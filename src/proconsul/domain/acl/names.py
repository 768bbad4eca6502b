"""Finds the level of access that the ACL rules for one resource, such as keys, give to a name.

A rule is either for an exact name or for a prefix. As in Consul, an exact rule decides alone. Without one,
the rule with the longest matching prefix decides, even if a shorter one is stricter. Without any, the result
is `NO_RULE`, and the default policy decides. Levels are numbers, and a higher one includes the lower ones:
deny is 1, read 2, list 3, and write 4.

With the prefix rules `app/` (write) and `app/secret/` (deny), and the exact rule `app/secret/motd` (read):

    name                   level      decided by
    app/x                  4          the prefix `app/`
    app/secret/key         1          the prefix `app/secret/`
    app/secret/motd        2          the exact rule
    app/secret/motd2       1          the prefix `app/secret/`
    app                    NO_RULE    the default policy

A token may have thousands of rules, so each lookup is a binary search in lists that are built once.
"""

import sys
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from itertools import chain
from operator import itemgetter
from typing import NamedTuple

from proconsul.domain.acl.rules import DENY, LIST, READ, WRITE, Rule

_LEVELS = {DENY: 1, READ: 2, LIST: 3, WRITE: 4}
MAY_READ = 2
MAY_LIST = 3
MAY_WRITE = 4
NO_RULE = 0
"""No rule applies, so the default policy decides."""


class NameScope(NamedTuple):
    """A name, or all names that begin with it."""

    name: str
    is_prefix: bool


def level_of(policy: str) -> int:
    """Returns the number for a level such as `read`."""
    return _LEVELS.get(policy.lower(), NO_RULE)


def _has_prefix(sorted_names: list[str], prefix: str) -> bool:
    first = bisect_left(sorted_names, prefix)
    return first < len(sorted_names) and sorted_names[first].startswith(prefix)


class Names:
    """The rules for one resource. Calling it returns the level for a name."""

    __slots__ = (
        "_exact", "_highest", "_levels", "_lowest", "_prefix", "_readable", "_starts", "_unreadable",
        "_unwritable",
    )  # fmt: skip

    def __init__(self, exact: Iterable[Rule], prefix: Iterable[Rule]) -> None:
        """Each name must have at most one exact rule and one prefix rule."""
        self._exact = {rule.name: level_of(rule.policy) for rule in exact}
        self._prefix = {rule.name: level_of(rule.policy) for rule in prefix}
        rules = sorted([*self._prefix.items(), *self._exact.items()], key=itemgetter(0))
        ranges = list(self._ranges(sorted(self._prefix)))
        self._starts = [start for start, _ in ranges]
        """The sorted names at which the longest matching prefix changes."""
        self._levels = [NO_RULE, *(level for _, level in ranges)]
        """`_levels[n]` applies below `_starts[n]`, and `_levels[n + 1]` from there on."""
        self._lowest = min((level for _, level in rules), default=MAY_WRITE)
        self._highest = max((level for _, level in rules), default=NO_RULE)
        self._readable = list(self._nest_scopes(name for name, level in rules if level >= MAY_READ))
        """The rules that allow reading, by name, with the length of the longest prefix above each, or -1."""
        self._unwritable = [name for name, level in rules if level != MAY_WRITE]
        """The sorted names of the rules that do not allow writing."""
        self._unreadable = [name for name, level in rules if level < MAY_READ]

    def _ranges(self, prefixes: list[str]) -> Iterator[tuple[str, int]]:
        """Yields the first name and the level of each range of names that have the same longest prefix.

        One binary search then finds a level, however many prefixes there are (Lampson, Srinivasan and
        Varghese, "IP lookups using multiway and multicolumn search"). `prefixes` must be sorted.
        """
        covering: list[str] = []
        for prefix in chain(prefixes, [None]):
            while covering and (prefix is None or not prefix.startswith(covering[-1])):
                # A prefix has no end if it is empty or consists only of the highest code point.
                if stem := covering.pop().rstrip(chr(sys.maxunicode)):
                    outer = self._prefix[covering[-1]] if covering else NO_RULE
                    yield stem[:-1] + chr(ord(stem[-1]) + 1), outer
            if prefix is not None:
                covering.append(prefix)
                yield prefix, self._prefix[prefix]

    def _nest_scopes(self, names: Iterable[str]) -> Iterator[tuple[NameScope, int]]:
        """Yields the items of `_readable` for the sorted names of the rules that allow reading."""
        covering: list[str] = []
        for name in names:
            while covering and not name.startswith(covering[-1]):
                covering.pop()
            # A name with both kinds of rules occurs twice. The first one is the prefix rule.
            is_prefix = self._prefix.get(name, NO_RULE) >= MAY_READ and covering[-1:] != [name]
            yield NameScope(name, is_prefix), len(covering[-1]) if covering else -1
            if is_prefix:
                covering.append(name)

    def __call__(self, name: str) -> int:
        level = self._exact.get(name)
        if level is not None:
            return level
        return self.longest_prefix(name)

    def longest_prefix(self, name: str) -> int:
        """Returns the level of the longest matching prefix rule, regardless of exact rules."""
        return self._levels[bisect_right(self._starts, name)]

    def has_unwritable_below(self, prefix: str) -> bool:
        """Returns True if a rule whose name begins with `prefix` does not allow writing.

        Exact rules and prefix rules both count, including those for `prefix` itself. Rules for shorter
        prefixes do not. This keeps a recursive deletion from removing keys that the token may not write.
        """
        if "\udc80" <= prefix[-1:] <= "\udcff":
            # The prefix may end inside a character, and Consul's servers delete a tree by its bytes.
            names = (name.encode(errors="surrogateescape") for name in self._unwritable)
            start = prefix.encode(errors="surrogateescape")
            return any(name.startswith(start) for name in names)
        return _has_prefix(self._unwritable, prefix)

    def all_readable_below(self, prefix: str, *, default_allow: bool) -> bool:
        """Returns True if every name that begins with `prefix` may be read."""
        return self._is_readable(prefix, default_allow) and not _has_prefix(
            self._unreadable, prefix
        )

    def has_scopes(self, prefix: str, *, default_allow: bool) -> bool:
        """Returns True if `scopes` would return anything, without building that list."""
        if self._is_readable(prefix, default_allow):
            return True
        first = bisect_left(self._readable, prefix, key=lambda row: row[0].name)
        return first < len(self._readable) and self._readable[first][0].name.startswith(prefix)

    def scopes(self, prefix: str, *, default_allow: bool) -> list[NameScope]:
        """Returns the outermost parts below `prefix` that may be read.

        Stricter rules within them still apply. If the longest prefix rule for `prefix`, or else the default
        policy, allows reading, the only part is `prefix` itself. Otherwise there is one for each rule below
        it that allows reading, unless it lies within another part. With the module's example, the empty
        prefix has the one part `app/` if the default policy denies.
        """
        if self._is_readable(prefix, default_allow):
            return [NameScope(prefix, is_prefix=True)]
        rows = self._readable
        length = len(prefix)
        start = bisect_left(rows, prefix, key=lambda row: row[0].name)
        end = bisect_left(rows, True, start, key=lambda row: not row[0].name.startswith(prefix))
        return [scope for scope, covered_from in rows[start:end] if covered_from < length]

    def _is_readable(self, prefix: str, default_allow: bool) -> bool:
        return (self.longest_prefix(prefix) or default_allow * MAY_WRITE) >= MAY_READ

    def any_from(self, wanted: int, *, default_allow: bool) -> bool:
        """Returns True if there may be a name that has at least the level `wanted`.

        That holds if any rule has that level, or if the default policy allows and the empty prefix has no
        rule.
        """
        of_all = self._prefix.get("", NO_RULE) or default_allow * MAY_WRITE
        return max(self._highest, of_all) >= wanted

    def any_allow(self, wanted: int) -> int:
        """Returns the level for the wildcard `*`, if one name with the level `wanted` is enough.

        That is `MAY_WRITE` if any rule has at least that level. Otherwise it is the level of the rule for the
        empty prefix, or `NO_RULE`.
        """
        if self._highest >= wanted:
            return MAY_WRITE
        return self._prefix.get("", NO_RULE)

    def all_allow(self, wanted: int) -> int:
        """Returns the level for the wildcard `*`, if all names need the level `wanted`.

        That is the level of deny if any rule has a lower one than `wanted`. Otherwise it is the level of the
        rule for the empty prefix, or `NO_RULE`.
        """
        if self._lowest < wanted:
            return _LEVELS[DENY]
        return self._prefix.get("", NO_RULE)
