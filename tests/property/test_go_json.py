"""JSON is parsed with Go's tolerance for trailing data and lone surrogates."""

import json
from collections.abc import Callable

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from proconsul.domain.golang import parse
from proconsul.domain.golang.parse import GoDecodeError, parse_json

_SCALARS = (
    st.none() | st.booleans() | st.integers(-9, 1 << 63) | st.floats(-9, 9) | st.text(max_size=5)
)
_VALUES = st.recursive(
    _SCALARS,
    lambda inner: st.lists(inner) | st.dictionaries(st.text('a",{', max_size=3), inner),
    max_leaves=20,
)


def _with_trailing_data(body: bytes) -> object:
    return parse_json(body + b" trailing")


@pytest.mark.ci
@settings(max_examples=300, deadline=None)
@given(_VALUES, st.sampled_from([None, 1]))
def test_valid_json_gives_its_value(value: object, indent: int | None) -> None:
    body = json.dumps(value, indent=indent).encode()
    assert _with_trailing_data(body) == parse_json(body) == value


@pytest.mark.ci
@settings(max_examples=500, deadline=None)
@given(st.text('[]{}",:1a \\', max_size=12))
def test_a_text_is_refused_exactly_if_it_does_not_begin_with_a_value(text: str) -> None:
    try:
        expected = json.JSONDecoder().raw_decode(text.lstrip())[0]
    except ValueError:
        with pytest.raises(GoDecodeError):
            parse_json(text.encode())
    else:
        assert parse_json(text.encode()) == expected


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


@pytest.mark.ci
@settings(max_examples=500, deadline=None)
@given(
    st.lists(st.sampled_from(_ESCAPES), max_size=6),
    st.sampled_from(['"', ""]),
)
def test_lone_surrogates_are_replaced(escapes: list[str], end: str) -> None:
    text = '"' + "".join(escapes) + end
    try:
        expected = json.loads(text).encode("utf-16", "surrogatepass").decode("utf-16", "replace")
    except ValueError:
        with pytest.raises(GoDecodeError):
            parse_json(text.encode())
    else:
        assert parse_json(text.encode()) == expected


@pytest.mark.parametrize("parser", [parse_json, _with_trailing_data])
def test_both_ways_allow_the_same_depth(parser: Callable[[bytes], object]) -> None:
    assert parser(b"[" * parse.NESTING_MAX + b"]" * parse.NESTING_MAX)
    with pytest.raises(GoDecodeError, match="exceeded max depth"):
        parser(b"[" * (parse.NESTING_MAX + 1) + b"]" * (parse.NESTING_MAX + 1))
