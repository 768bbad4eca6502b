"""Filter expressions for rows, as in `?filter=` (go-bexpr 0.1.2, `validate.go`, `evaluate.go`).

An expression is parsed (`grammar`), checked against the fields of a row (`fields`), and compiled to a
predicate (`compiler`). These modules are loaded with the first expression.

    wanted = compile_filter('Service.Tags contains "v1"', CheckServiceNode)
    rows = yield from wanted.select(found)

If a selector passes a nil pointer, Consul's server panics. Here, the result is the same as for a missing key
in a map. The work is the product of the expression and the rows, so it is limited.
"""

from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import Any

import msgspec

from proconsul.domain.errors import DomainError
from proconsul.domain.golang.regexp import compile_regexp
from proconsul.util.steps import Steps

# The limits for one row and for all rows, in the units of `Meter`: about 0.1 s and 10 s.
ROW_COST_MAX = 10_000_000
COST_MAX = 1_000_000_000

_STEP_COST = 5000
_RESULTS_MAX = 16_384

type Test = Callable[[Any, Meter], bool]


class FilterError(DomainError):
    """The expression is not a valid filter for these rows. The message is go-bexpr's."""


class Meter:
    """Counts the worst-case cost of one use of a filter, in units of about 10 ns."""

    __slots__ = ("_regexp", "_results", "row_start", "spent")

    def __init__(self) -> None:
        self.spent = self.row_start = 0
        self._regexp = lru_cache(None)(compile_regexp)
        """Filters do not keep their regular expressions, because blocking queries keep the filters."""
        self._results: dict[tuple[str, str], bool] = {}

    def spend(self, cost: int) -> None:
        """Counts work before it is done. Raises `FilterError` beyond the limits."""
        self.spent += cost
        if self.spent - self.row_start > ROW_COST_MAX or self.spent > COST_MAX:
            raise FilterError(
                "the filter takes too long: ask for fewer rows, or compare with == instead of matches"
            )

    def matches(self, source: str, text: str) -> bool:
        """Searches `text` for a regular expression. Results are cached, since rows share many strings."""
        self.spend(len(text) >> 6)
        if (found := self._results.get((source, text))) is None:
            regexp = self._regexp(source)
            self.spend(regexp.cost(text))
            if len(self._results) >= _RESULTS_MAX:
                self._results.clear()
            found = self._results[source, text] = regexp.matches(text)
        return found


class Filter(msgspec.Struct, frozen=True):
    """Selects rows. Without an expression, it selects all."""

    expression: str = ""
    test: Test | None = None
    row_cost: int = 0
    problem: str = ""
    """An error in the expression that is reported only if there are rows."""

    def select[T](self, rows: list[T], values: Iterable[object] | None = None) -> Steps[list[T]]:
        """Returns the rows that match, or those whose `values` do. Raises `FilterError`."""
        if not self.expression or not rows:
            return rows
        if self.test is None:
            raise FilterError(self.problem)
        found = []
        meter = Meter()
        pause_at = _STEP_COST
        for row, value in zip(rows, values or rows, strict=True):
            meter.row_start = meter.spent
            meter.spent += self.row_cost
            if self.test(value, meter):
                found.append(row)
            if meter.spent > pause_at:
                meter.spend(0)  # checks the limits
                pause_at = meter.spent + _STEP_COST
                yield
        return found

    def select_values[K, T](self, rows: dict[K, T]) -> Steps[dict[K, T]]:
        """Returns the items whose values match. Raises `FilterError`."""
        if not self.expression:
            return rows
        return dict((yield from self.select(list(rows.items()), list(rows.values()))))


EVERYTHING = Filter()
"""The filter for requests without an expression."""
