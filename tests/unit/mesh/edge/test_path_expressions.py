"""A transformed `PathRegex` matches exactly the requests that the router's own would have."""

from itertools import product

import pytest
import re2

from proconsul.domain.mesh.edge.expressions import after_prefix, with_any_query

EXPRESSIONS = [
    r".*\.b",
    r"^/a/.*$|^.*b$",
    r"(?i)/[A-B]+/?.",
    r"(/(a|b*))+\.?",
    r"(?:/?a?){2,3}?b{0}[^/]{2}",
    r"/(?P<name>\w{1,})(/\S*)?",
    r"[!-@a]*\D",
    r"[^-b]*[^]a]",
    r"/a\?b|/a/|",
    r"/b",
]
TEXTS = ["".join(row) for length in range(5) for row in product("/abB.", repeat=length)]


def matching(expression: str | None, before: str = "", after: bytes = b"") -> list[str]:
    assert expression
    program = re2.compile(expression.encode())
    return [text for text in TEXTS if program.fullmatch((before + text).encode() + after)]


@pytest.mark.parametrize("expression", EXPRESSIONS)
def test_what_follows_a_rewritten_prefix_is_matched_as_the_router_would(expression: str) -> None:
    for prefix in ("/", "/a/", "/b/a/"):
        assert matching(after_prefix(expression, prefix)) == matching(expression, before=prefix)


@pytest.mark.parametrize("expression", EXPRESSIONS)
def test_a_query_neither_causes_nor_prevents_a_match(expression: str) -> None:
    for query in (b"", b"?b", b"?a.b?/", b"?\xff"):
        assert matching(with_any_query(expression), after=query) == matching(expression)


@pytest.mark.parametrize("expression", [r".*\bb", "(^/a)+", "/a(?s:.)", "a$b", "(", ".?" * 600])
def test_other_syntax_is_not_guessed(expression: str) -> None:
    assert after_prefix(expression, "/a/") is None
    assert with_any_query(expression) is None
