"""Filters choose the rows that they would choose if each were looked at alone, comparison by comparison."""

import re
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from proconsul.domain.catalog import types as c
from proconsul.domain.filters.cache import compile_filter
from proconsul.domain.filters.fields import Fields, Mapping, Sequence, StructType, fields_of
from proconsul.domain.filters.grammar import parse
from proconsul.domain.filters.tree import Both, Either, Expression, Match, Not, Operator
from proconsul.util.steps import run_to_completion

FALSE_WHERE_MISSING = {Operator.EQUAL, Operator.IS_NOT_EMPTY, Operator.IN}

WORDS = st.sampled_from(["", "a", "b", "ab", "web"])
TAGS = st.none() | st.lists(WORDS, max_size=3)
META = st.none() | st.dictionaries(WORDS, WORDS, max_size=2)
CHECKS = st.builds(c.HealthCheck, status=WORDS, service_tags=TAGS)
ROWS = st.builds(
    c.CheckServiceNode,
    st.builds(c.Node, node=WORDS, meta=META),
    st.builds(
        c.NodeService,
        service=WORDS,
        port=st.integers(0, 2),
        tags=TAGS,
        meta=META,
        weights=st.none() | st.builds(c.Weights, st.integers(0, 1), st.integers(0, 1)),
        tagged_addresses=st.none()
        | st.dictionaries(WORDS, st.builds(c.ServiceAddress, WORDS, st.integers(0, 1)), max_size=2),
    ),
    st.none() | st.lists(CHECKS, max_size=3),
)

COMPARISONS = st.sampled_from(
    [
        f"{selector} {rest}"
        for selectors, comparisons in (
            (
                ("Node.Node", "Service.Service", "Checks.Status", "Node.Meta.a", "Service.Meta.web",
                 "Service.TaggedAddresses.a.Address"),
                ("== a", "!= a", "contains b", "not contains b", "matches `^a|b$`", "matches `a`",
                 "not matches `^w`"),
            ),
            (
                ("Service.Tags", "Checks.ServiceTags", "Node.Meta", "Service.Meta"),
                ("contains a", "not contains a", "is empty", "is not empty"),
            ),
            (
                ("Service.Port", "Service.Weights.Passing", "Service.TaggedAddresses.b.Port"),
                ("== 1", "!= 1"),
            ),
            (("Checks", "Service.TaggedAddresses"), ("is empty", "is not empty")),
        )
        for selector in selectors
        for rest in comparisons
    ]
)  # fmt: skip
EXPRESSIONS = st.recursive(
    COMPARISONS,
    lambda inner: st.one_of(
        inner.map(lambda item: f"not ({item})"),
        st.lists(inner, min_size=2, max_size=4).map(" and ".join).map("({})".format),
        st.lists(inner, min_size=2, max_size=4).map(" or ".join).map("({})".format),
    ),
    max_leaves=8,
)


def holds(tree: Expression, row: Any, fields: StructType) -> bool:
    match tree:
        case Not(of):
            return not holds(of, row, fields)
        case Both(parts):
            return all(holds(part, row, fields) for part in parts)
        case Either(parts):
            return any(holds(part, row, fields) for part in parts)
        case Match():
            return compared(tree, row, fields, tree.selector)


def compared(match: Match, value: Any, at: Fields, selector: tuple[str, ...]) -> bool:
    if not selector:
        return compare(match.operator, value, match.value)
    missing = match.operator not in FALSE_WHERE_MISSING
    match at:
        case Sequence(of):
            assert of is not None
            return any(compared(match, item, of, selector) for item in value or ())
        case Mapping(of):
            assert of is not None
            if not value or selector[0] not in value:
                return missing
            return compared(match, value[selector[0]], of, selector[1:])
        case StructType(fields):
            attribute, below = fields[selector[0]]
            found = getattr(value, attribute)
            if found is None and isinstance(below, StructType):
                return missing
            return compared(match, found, below, selector[1:])
        case _:
            raise AssertionError(at)


def compare(operator: Operator, found: Any, wanted: str | None) -> bool:
    match operator:
        case Operator.EQUAL:
            return str(found) == wanted
        case Operator.IN:
            return found is not None and wanted in found
        case Operator.IS_EMPTY:
            return not found
        case Operator.MATCHES:
            return re.search(wanted or "", found) is not None
        case _:
            opposite = {
                Operator.NOT_EQUAL: Operator.EQUAL,
                Operator.NOT_IN: Operator.IN,
                Operator.IS_NOT_EMPTY: Operator.IS_EMPTY,
                Operator.NOT_MATCHES: Operator.MATCHES,
            }
            return not compare(opposite[operator], found, wanted)


@pytest.mark.ci
@given(EXPRESSIONS, st.lists(ROWS, max_size=12))
def test_a_batch_of_rows_is_evaluated_like_each_row_alone(
    expression: str, rows: list[c.CheckServiceNode]
) -> None:
    tree = parse(expression)
    fields = fields_of(c.CheckServiceNode)
    wanted = [row for row in rows if holds(tree, row, fields)]
    compiled = compile_filter(expression, c.CheckServiceNode)
    assert run_to_completion(compiled.select(rows)) == wanted
