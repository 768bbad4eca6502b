"""Compiles a filter expression for one type of row to tests of columns (go-bexpr, `evaluate.go`)."""

from __future__ import annotations

from collections.abc import Callable
from collections.abc import Mapping as MappingOf
from itertools import repeat
from operator import eq
from typing import TYPE_CHECKING, Any

import msgspec

from proconsul.domain.filters.columns import Column, Truth, any_of, opposite, scattered
from proconsul.domain.filters.fields import Fields, Mapping, Record, Scalar, Sequence, fields_of
from proconsul.domain.filters.filter import MATCHES_MAX, Filter, FilterError, Test
from proconsul.domain.filters.grammar import parse
from proconsul.domain.filters.tree import Both, Either, Expression, Match, Not, Operator
from proconsul.domain.regexps.regexps import RegexpError, regexp_in_steps
from proconsul.util.goquote import go_quote
from proconsul.util.steps import Effort, Steps

if TYPE_CHECKING:
    from proconsul.domain.regexps.engine import Regexp

INSTRUCTIONS_MAX = 10_000
"""The limit for all regular expressions of one filter."""
_NEGATED = {
    Operator.NOT_EQUAL: Operator.EQUAL,
    Operator.NOT_IN: Operator.IN,
    Operator.IS_NOT_EMPTY: Operator.IS_EMPTY,
    Operator.NOT_MATCHES: Operator.MATCHES,
}
_FALSE_WHERE_MISSING = frozenset({Operator.EQUAL, Operator.IS_NOT_EMPTY, Operator.IN})
_INT_BITS = 63
_COMPARED_CHARS_MAX = 1 << 20
"""The most characters of a column that are compared with each other in one step."""


def compiled(expression: str, row: type[msgspec.Struct], judged_by_rows: bool) -> Steps[Filter]:
    """Compiles an expression. Raises `FilterError`."""
    tree = yield from parse(expression)
    compiler = _Compiler(fields_of(row))
    try:
        test = yield from compiler.compile(tree)
    except FilterError as error:
        if judged_by_rows:
            return Filter(expression, None, [], str(error))
        raise
    return Filter(expression, test, compiler.regexps)


class _Compiler:
    def __init__(self, fields: Record) -> None:
        self._fields = fields
        self._matches = 0
        self.regexps: list[Regexp] = []

    def compile(self, tree: Expression) -> Steps[Test]:
        """Returns a test of rows. Raises `FilterError`."""
        test = yield from self._test(tree)
        if self._matches > MATCHES_MAX:
            raise FilterError(
                f"Number of match expressions ({self._matches}) exceeds the limit ({MATCHES_MAX})"
            )
        return test

    def _test(self, tree: Expression) -> Steps[Test]:
        match tree:
            case Not(of):
                return _not((yield from self._test(of)))
            case Both(parts) | Either(parts):
                tests = []
                for part in parts:
                    test = yield from self._test(part)
                    tests.append(test)
                return _joined(tests, until=isinstance(tree, Either))
            case Match():
                self._matches += 1
                leaf = yield from self._leaf(tree)
                yield
                return _selected(self._fields, tree.selector, tree.operator, leaf)

    def _leaf(self, match: Match) -> Steps[Test]:
        """Returns the comparison at the end of a selector, with the same checks as go-bexpr."""
        at: Fields = self._fields
        for number, name in enumerate(match.selector, 1):
            below = _below(at, name)
            if below is None:
                selector = ".".join(match.selector[:number])
                raise FilterError(f"Selector {go_quote(selector)} is not valid")
            at = below
        selector = go_quote(".".join(match.selector))
        if match.operator not in at.operators:
            raise FilterError(
                f'Invalid match operator "{match.operator.value}" for selector {selector}'
            )
        value: Any = None
        if match.value is not None:
            try:
                value = _coerced(at, match.value)
            except ValueError as error:
                quoted = go_quote(match.value)
                raise FilterError(
                    f"Failed to coerce value {quoted} for selector {selector}: {error}"
                ) from None
        operator = _NEGATED.get(match.operator, match.operator)
        test = yield from self._comparison(operator, value)
        return _not(test) if operator is not match.operator else test

    def _comparison(self, operator: Operator, value: Any) -> Steps[Test]:
        if operator is Operator.EQUAL:
            return _equal(value)
        if operator is Operator.IS_EMPTY:
            return _is_empty
        if operator is Operator.IN:
            return _contains(value)
        try:
            regexp = yield from regexp_in_steps(value)
        except RegexpError as error:
            raise FilterError(
                f"Failed to compile regular expression {go_quote(value)}: {error}"
            ) from None
        self.regexps.append(regexp)
        if sum(map(len, self.regexps)) > INSTRUCTIONS_MAX:
            raise FilterError("the regular expressions of the filter are too large")
        return _matches(regexp)


# -- tests. They get a column and the effort that they may spend


def _not(test: Test) -> Test:
    def holds(column: Column, effort: Effort) -> Steps[Truth]:
        return opposite((yield from test(column, effort)))

    return holds


def _joined(tests: list[Test], *, until: bool) -> Test:
    """Combines tests with "and", or with "or" if `until` is set.

    The first result equal to `until` decides.
    """

    def holds(column: Column, effort: Effort) -> Steps[Truth]:
        truth = yield from tests[0](column, effort)
        for test in tests[1:]:
            undecided = opposite(truth) if until else truth
            left = undecided.count(1)
            if not left:
                break
            # Removing only a few decided values would cost more than testing them again.
            if 2 * left > len(undecided):
                more = yield from test(column, effort)
                truth = _either(truth, more) if until else _both(truth, more)
            else:
                more = yield from test(column.chosen(undecided), effort)
                truth = scattered(undecided, more, until)
        return truth

    return holds


def _both(left: Truth, right: Truth) -> Truth:
    return (int.from_bytes(left) & int.from_bytes(right)).to_bytes(len(left))


def _either(left: Truth, right: Truth) -> Truth:
    return (int.from_bytes(left) | int.from_bytes(right)).to_bytes(len(left))


def _equal(wanted: Any) -> Test:
    def holds(column: Column, effort: Effort) -> Steps[Truth]:
        if effort.spend(len(column.values)):
            yield
        return bytes(map(eq, column.values, repeat(wanted)))

    return holds


def _is_empty(column: Column, effort: Effort) -> Steps[Truth]:
    if effort.spend(len(column.values)):
        yield
    return bytes([not value for value in column.values])


def _contains(wanted: str) -> Test:
    def holds(column: Column, effort: Effort) -> Steps[Truth]:
        truth = bytearray()
        for value in column.values:
            truth.append(value is not None and wanted in value)
            if effort.spend(2 + len(value or ()) // 2):
                yield
        return bytes(truth)

    return holds


def _matches(regexp: Regexp) -> Test:
    def holds(column: Column, effort: Effort) -> Steps[Truth]:
        if effort.spend(len(column.values)):
            yield
        if column.matched is None and sum(map(len, column.values)) <= _COMPARED_CHARS_MAX:
            matching = yield from regexp.matching(set(column.values), effort)
            return bytes(map(matching.__contains__, column.values))
        # Rows may share many or long texts. These are recognised by their identity, which costs less.
        known = {} if column.matched is None else column.matched.setdefault(regexp, {})
        ids = list(map(id, column.values))
        new = {key: text for key, text in zip(ids, column.values, strict=True) if key not in known}
        matching = yield from regexp.matching(set(new.values()), effort)
        known.update(zip(new, map(matching.__contains__, new.values()), strict=True))
        return bytes(map(known.__getitem__, ids))

    return holds


def _selected(at: Fields, selector: tuple[str, ...], operator: Operator, leaf: Test) -> Test:
    """Applies `leaf` to what `selector` finds in each value."""
    if not selector:
        return leaf
    name, rest = selector[0], selector[1:]
    missing = operator not in _FALSE_WHERE_MISSING
    match at:
        case Sequence(of) if of is not None:
            return _in_any(_selected(of, selector, operator, leaf))
        case Mapping(of) if of is not None:
            inner = _selected(of, rest, operator, leaf)
            return _where_present(lambda column: column.entry(name), inner, missing)
        case Record(fields):
            attribute, below = fields[name]
            inner = _selected(below, rest, operator, leaf)
            if isinstance(below, Record):
                inner = _where_present(Column.present, inner, missing)
            return lambda column, effort: inner(column.attribute(attribute), effort)
        case _:
            raise AssertionError(
                at
            )  # impossible, because `_leaf` has already followed the selector


def _in_any(inner: Test) -> Test:
    """Returns a test that is true if `inner` is true for one of the items."""

    def holds(column: Column, effort: Effort) -> Steps[Truth]:
        parts, counts = column.items()
        if effort.spend(4 * len(counts)):
            yield
        truth = bytearray()
        for items in parts:
            if effort.spend(len(items.values)):
                yield
            truth += yield from inner(items, effort)
        return any_of(bytes(truth), counts)

    return holds


def _where_present(
    select: Callable[[Column], tuple[Column, Truth]], inner: Test, missing: bool
) -> Test:
    """Applies `inner` to what `select` finds. Where it finds nothing, the result is `missing`."""

    def holds(column: Column, effort: Effort) -> Steps[Truth]:
        found, present = select(column)
        if effort.spend(len(present)):
            yield
        return scattered(present, (yield from inner(found, effort)), missing)

    return holds


def _below(at: Fields, name: str) -> Fields | None:
    match at:
        case Record(fields):
            found = fields.get(name)
            return found[1] if found else None
        case Mapping(of):
            return of
        case Sequence(Record() as record):
            return _below(record, name)
        case Sequence() | Scalar():
            return None


def _coerced(at: Fields, text: str) -> Any:
    """Converts a value in an expression to the type of the compared field. Raises ValueError."""
    kind = at.type if isinstance(at, Scalar) else str
    if isinstance(at, Sequence) and isinstance(at.of, Scalar):
        kind = at.of.type
    return _COERCIONS[kind](text)


def _int(text: str) -> int:
    """Parses a number like Go's `strconv.ParseInt` with base 0: signs, prefixes, underscores."""
    digits = text[1:] if text[:1] in {"+", "-"} else text
    if len(digits) > 1 and digits[0] == "0" and digits[1] in "01234567_":
        digits = "0o" + digits[1:]
    try:
        if not digits.isascii() or not digits[:1].isdigit():
            raise ValueError
        number = int(digits, 0)
    except ValueError:
        raise ValueError(f"strconv.ParseInt: parsing {go_quote(text)}: invalid syntax") from None
    if text.startswith("-"):
        number = -number
    if not -(1 << _INT_BITS) <= number < 1 << _INT_BITS:
        raise ValueError(f"strconv.ParseInt: parsing {go_quote(text)}: value out of range")
    return number


def _bool(text: str) -> bool:
    if text in {"1", "t", "T", "TRUE", "true", "True"}:
        return True
    if text in {"0", "f", "F", "FALSE", "false", "False"}:
        return False
    raise ValueError(f"strconv.ParseBool: parsing {go_quote(text)}: invalid syntax")


def _float(text: str) -> float:
    try:
        if text != text.strip():
            raise ValueError
        return float(text)
    except ValueError:
        raise ValueError(f"strconv.ParseFloat: parsing {go_quote(text)}: invalid syntax") from None


_COERCIONS: MappingOf[type, Callable[[str], Any]] = {
    str: str,
    int: _int,
    bool: _bool,
    float: _float,
}
