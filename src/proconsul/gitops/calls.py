"""Searches all possible calls for one with some property, by symbolic execution.

A `SymbolicCall` begins with no facts. When a rule asks for one that earlier ones do not settle, the search
tries each outcome in turn. Regular expressions, headers and extensions are not evaluated: each may match or
not, independently of all others. So the search may find a call that cannot exist, but misses none.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass, replace
from typing import Any, TypeVar

from proconsul.domain.mesh.spellings import fold_path

T = TypeVar("T")

CALLS_MAX = 200_000
_END = "\0"


class TooManyCallsError(Exception):
    """The rules tell more than `CALLS_MAX` kinds of calls apart."""


class SymbolicCall:
    """One set of calls that all rules so far have treated alike."""

    def __init__(self, script: list[list[int]]) -> None:
        self._script = script
        """For each decision: the outcome to take, and the number of outcomes."""
        self._position = 0
        self._facts: dict[Hashable, Any] = {}
        self._starts: dict[Hashable, str] = {}
        self._excluded: dict[Hashable, list[str]] = {}

    def choose(self, subject: Hashable, options: Sequence[T]) -> T:
        """Returns the call's value for a subject, whose options must be the same each time."""
        if subject not in self._facts:
            self._facts[subject] = options[self._decide(len(options))]
        value: T = self._facts[subject]
        return value

    def holds(self, *condition: object) -> bool:
        """Returns whether the call meets a condition that is related to no other."""
        return self.choose(repr(condition), (False, True))

    def starts(self, subject: Hashable, prefix: str) -> bool:
        """Returns whether a string of the call begins with a prefix."""
        known = self._starts.get(subject, "")
        if known.startswith(prefix):
            return True
        excluded = self._excluded.setdefault(subject, [])
        if not prefix.startswith(known) or prefix.startswith(tuple(excluded)):
            return False
        if self._decide(2):
            self._starts[subject] = prefix
            return True
        excluded.append(prefix)
        return False

    def equals(self, subject: Hashable, value: object) -> bool:
        """Returns whether a string of the call has this value."""
        return self.starts(subject, f"{value}{_END}")

    def _decide(self, count: int) -> int:
        if self._position == len(self._script):
            self._script.append([0, count])
        self._position += 1
        return self._script[self._position - 1][0]


def find_call(describe: Callable[[SymbolicCall], str | None]) -> str | None:
    """Returns the first description of any call. Raises `TooManyCallsError`."""
    script: list[list[int]] = []
    for _ in range(CALLS_MAX):
        if found := describe(SymbolicCall(script)):
            return found
        while script and script[-1][0] + 1 == script[-1][1]:
            script.pop()
        if not script:
            return None
        script[-1][0] += 1
    raise TooManyCallsError


@dataclass(frozen=True)
class SymbolicRequest:
    """The HTTP request of a call at one hop. After a change, its path or its headers are unknown again."""

    call: SymbolicCall
    rewrites: str = ""
    header_changes: str = ""

    def rewritten(self, change: object) -> SymbolicRequest:
        """Returns the request with another path."""
        return replace(self, rewrites=f"{self.rewrites}{change!r}")

    def with_headers(self, change: object) -> SymbolicRequest:
        """Returns the request with other headers."""
        return replace(self, header_changes=f"{self.header_changes}{change!r}")

    def has_path(self, exact: str, prefix: str, regex: str, *, in_any_spelling: bool) -> bool:
        """Returns whether the path matches. At most one of `exact`, `prefix` and `regex` is set.

        A restriction sets `in_any_spelling`, because it covers all spellings of its path (ADR 78).
        """
        call = self.call
        if regex:
            is_matched = call.holds("path", self.rewrites, regex)
            return is_matched or (in_any_spelling and call.holds("odd path", self.rewrites, regex))
        if not exact and prefix in ("", "/"):
            return True
        literal = f"{exact}{_END}" if exact else prefix
        is_written = call.starts(("path", self.rewrites), literal)
        resolved = ("resolved path", self.rewrites)
        if not in_any_spelling:
            return is_written and call.starts(resolved, fold_path(literal))
        if is_written or call.starts(resolved, fold_path(literal)):
            return True
        is_near = bool(exact) and call.starts(resolved, fold_path(exact).rstrip("/"))
        return is_near and call.holds("odd path", self.rewrites, exact)

    def has_method(self, methods: Sequence[str] | None, *, in_any_spelling: bool = False) -> bool:
        """Returns whether the method is in the list. An empty list matches all."""
        if not methods:
            return True
        implied = ("HEAD",) if in_any_spelling and "GET" in methods else ()
        return any(self.call.equals("method", method) for method in (*methods, *implied))

    def has_header(self, condition: object, *, in_any_spelling: bool = False) -> bool:
        """Returns whether a condition for a header or a query parameter holds."""
        facts = (self.rewrites, self.header_changes, condition)
        is_matched = self.call.holds("header", *facts)
        return is_matched or (in_any_spelling and self.call.holds("odd header", *facts))
