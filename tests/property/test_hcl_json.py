"""The JSON parser for rules and configuration files, against the standard library."""

import json

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from proconsul.wire import hcl

TOKENS = st.sampled_from(
    [*"{}[],: ", '"a"', '"a":', '"\\u00e9"', '"', "1", "-2.5e3", "true", "null"]
)
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=3),
    lambda inner: (
        st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=2), inner, max_size=3)
    ),
    max_leaves=8,
)


@pytest.mark.ci
@settings(max_examples=500, deadline=None)
@given(VALUES, st.integers(1, 40), st.integers(0, 2), st.lists(TOKENS, max_size=2))
def test_a_changed_text_is_refused_with_the_error_of_the_standard_library(
    value: object, at: int, removed: int, inserted: list[str]
) -> None:
    text = json.dumps({"a": value})
    text = text[:at] + "".join(inserted) + text[at + removed :]
    expected = found = None
    try:
        json.loads(text)
    except ValueError as error:
        expected = str(error)
    try:
        hcl.parse(text)
    except hcl.HclError as error:
        found = str(error)
    assert found == expected
