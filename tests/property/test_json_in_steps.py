"""JSON that is parsed in steps gives the same as JSON that is parsed in one call."""

from __future__ import annotations

import json
from collections.abc import Callable

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from proconsul.domain.golang import parse
from proconsul.domain.golang.parse import GoDecodeError, json_steps, parse_json
from proconsul.util.steps import ROWS_PER_STEP

_SCALARS = (
    st.none() | st.booleans() | st.integers(-9, 1 << 63) | st.floats(-9, 9) | st.text(max_size=5)
)
_VALUES = st.recursive(
    _SCALARS, lambda inner: st.lists(inner) | st.dictionaries(st.text('a",{', max_size=3), inner)
)


def _in_steps(body: bytes) -> object:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(parse, "VALUES_AT_ONCE_MAX", -1)
        return parse_json(body)


@settings(max_examples=300, deadline=None)
@given(_VALUES, st.sampled_from([None, 1]))
def test_valid_json_gives_its_value(value: object, indent: int | None) -> None:
    body = json.dumps(value, indent=indent).encode()
    assert _in_steps(body) == parse_json(body) == value


@settings(max_examples=500, deadline=None)
@given(st.text('[]{}",:1a \\', max_size=12))
def test_a_text_is_refused_exactly_if_it_does_not_begin_with_a_value(text: str) -> None:
    try:
        expected = json.JSONDecoder().raw_decode(text.lstrip())[0]
    except ValueError:
        with pytest.raises(GoDecodeError):
            _in_steps(text.encode())
    else:
        assert _in_steps(text.encode()) == expected


_ESCAPES = [
    "a",
    "\u00e4",
    r"\n",
    r"\"",
    r"\\",
    r"\u00e4",
    r"\ud83d",
    r"\ude00",
    r"\u12",
    r"\x",
    "\n",
]


@settings(max_examples=500, deadline=None)
@given(
    st.integers(1020, 1026),
    st.lists(st.sampled_from(_ESCAPES), max_size=6),
    st.sampled_from(['"', ""]),
)
def test_a_long_text_may_be_cut_at_any_escape(before: int, escapes: list[str], end: str) -> None:
    text = '"' + r"\t" * before + "".join(escapes) + end
    try:
        expected = json.loads(text).encode("utf-16", "surrogatepass").decode("utf-16", "replace")
    except ValueError:
        with pytest.raises(GoDecodeError):
            _in_steps(text.encode())
    else:
        assert _in_steps(text.encode()) == expected


def test_a_long_text_takes_many_steps() -> None:
    body = json.dumps({"Rules": 'key "a" {}\n' * 40_000}).encode()
    assert len(list(json_steps(body))) > 100


def test_a_large_map_takes_many_steps() -> None:
    body = json.dumps({"Meta": {str(number): "" for number in range(40_000)}}).encode()
    assert len(list(json_steps(body))) >= 40_000 // ROWS_PER_STEP


@pytest.mark.parametrize("parser", [parse_json, _in_steps])
def test_both_ways_allow_the_same_depth(parser: Callable[[bytes], object]) -> None:
    assert parser(b"[" * parse.NESTING_MAX + b"]" * parse.NESTING_MAX)
    with pytest.raises(GoDecodeError, match="exceeded max depth"):
        parser(b"[" * (parse.NESTING_MAX + 1) + b"]" * (parse.NESTING_MAX + 1))
