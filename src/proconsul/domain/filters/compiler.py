"""Compiles a filter expression for one type of row to a predicate (go-bexpr, `evaluate.go`)."""

from collections.abc import Callable
from collections.abc import Mapping as MappingOf
from itertools import repeat
from operator import attrgetter
from typing import Any

import msgspec

from proconsul.domain.filters.fields import Fields, Mapping, Scalar, Sequence, StructType, fields_of
from proconsul.domain.filters.filter import Filter, FilterError, Meter, Test
from proconsul.domain.filters.grammar import parse
from proconsul.domain.filters.tree import Both, Either, Expression, Match, Not, Operator
from proconsul.domain.golang.regexp import SIZE_MAX, RegexpError, compile_regexp
from proconsul.util.goquote import go_quote

# In the units of `Meter`: for each comparison, and for each struct in a list that it visits.
_COMPARISON_COST = 50
_ITEM_COST = 20

_NEGATED = {
    Operator.NOT_EQUAL: Operator.EQUAL,
    Operator.NOT_IN: Operator.IN,
    Operator.IS_NOT_EMPTY: Operator.IS_EMPTY,
    Operator.NOT_MATCHES: Operator.MATCHES,
}
_FALSE_WHERE_MISSING = frozenset({Operator.EQUAL, Operator.IS_NOT_EMPTY, Operator.IN})
"""In go-bexpr, `matches` is true for a missing key. It is false if the type of row sets `STRICT_MATCHES`."""
_INT_BITS = 63


def build_filter(expression: str, row: type[msgspec.Struct], lenient: bool) -> Filter:
    """Compiles an expression. Raises `FilterError`."""
    tree = parse(expression)
    compiler = _Compiler(row)
    try:
        test = compiler.test(tree)
    except FilterError as error:
        if lenient:
            return Filter(expression, problem=str(error))
        raise
    return Filter(expression, test, compiler.comparisons * _COMPARISON_COST)


class _Compiler:
    def __init__(self, row: type[msgspec.Struct]) -> None:
        self._fields = fields_of(row)
        self._false_where_missing = _FALSE_WHERE_MISSING
        if getattr(row, "STRICT_MATCHES", False):
            self._false_where_missing |= {Operator.MATCHES}
        self.comparisons = self._regexps_size = 0

    def test(self, tree: Expression) -> Test:
        """Returns a test of rows. Raises `FilterError`."""
        match tree:
            case Not(of):
                return _not(self.test(of))
            case Both(parts) | Either(parts):
                return _joined([self.test(part) for part in parts], until=isinstance(tree, Either))
            case Match():
                self.comparisons += 1
                missing = tree.operator not in self._false_where_missing
                return _selected(self._fields, tree.selector, missing, self._leaf(tree))

    def _leaf(self, match: Match) -> Test:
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
        test = self._comparison(operator, value)
        return _not(test) if operator is not match.operator else test

    def _comparison(self, operator: Operator, value: Any) -> Test:
        if operator is Operator.EQUAL:
            return lambda found, _: found == value
        if operator is Operator.IS_EMPTY:
            return lambda found, _: not found
        if operator is Operator.IN:
            return _contains(value)
        try:
            regexp = compile_regexp(value)
        except RegexpError as error:
            raise FilterError(
                f"Failed to compile regular expression {go_quote(value)}: {error}"
            ) from None
        self._regexps_size += regexp.size + 4
        if self._regexps_size > SIZE_MAX:
            raise FilterError("the regular expressions of the filter are too large")
        return lambda found, meter: meter.matches(value, found)


def _not(test: Test) -> Test:
    return lambda value, meter: not test(value, meter)


def _joined(tests: list[Test], *, until: bool) -> Test:
    """Combines tests with "and", or with "or" if `until` is set."""

    def holds(value: Any, meter: Meter) -> bool:
        for test in tests:
            if test(value, meter) is until:
                return until
        return not until

    return holds


def _contains(wanted: str) -> Test:
    cost = 1 + len(wanted) // 32  # a search may compare most of `wanted` at every position

    def holds(value: Any, meter: Meter) -> bool:
        if value is None:
            return False
        meter.spend(cost * len(value))
        return wanted in value

    return holds


def _selected(at: Fields, selector: tuple[str, ...], missing: bool, leaf: Test) -> Test:
    """Applies `leaf` to what `selector` finds in each value. The result is `missing` if it finds nothing."""
    if not selector:
        return leaf
    name = selector[0]
    rest = selector[1:]
    match at:
        case Sequence(of) if of is not None:
            return _in_any(_selected(of, selector, missing, leaf))
        case Mapping(of) if of is not None:
            inner = _selected(of, rest, missing, leaf)
            return lambda value, meter: (
                inner(value[name], meter) if value and name in value else missing
            )
        case StructType(fields):
            attribute, below = fields[name]
            inner = _selected(below, rest, missing, leaf)
            get = attrgetter(attribute)
            return lambda value, meter: inner(get(value), meter) if value else missing
        case _:
            raise AssertionError(at)  # `_leaf` has already followed the selector


def _in_any(inner: Test) -> Test:
    """Returns a test that is true if `inner` is true for one of the items."""

    def holds(items: Any, meter: Meter) -> bool:
        meter.spend(_ITEM_COST * len(items or ()))
        return any(map(inner, items or (), repeat(meter)))

    return holds


def _below(at: Fields, name: str) -> Fields | None:
    match at:
        case StructType(fields):
            found = fields.get(name)
            return found[1] if found else None
        case Mapping(of):
            return of
        case Sequence(StructType() as record):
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
