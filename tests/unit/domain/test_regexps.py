"""Go's regular expressions: what they match, their errors, and that they cannot run away."""

from __future__ import annotations

import random
import re
import warnings

import pytest

from proconsul.domain.regexps import engine as regexp_engine
from proconsul.domain.regexps.regexps import RegexpError, compile_regexp, matching
from proconsul.util.steps import Effort, TooCostlyError, run_to_completion


def groups_of(expression: str, text: str) -> list[str] | None:
    return run_to_completion(compile_regexp(expression).groups(text, Effort(10**6)))


@pytest.mark.parametrize(
    ("expression", "problem"),
    [
        ("(", "missing closing ): `(`"),
        (")", "unexpected ): `)`"),
        ("a**", "invalid nested repetition operator: `**`"),
        ("*", "missing argument to repetition operator: `*`"),
        ("a|*", "missing argument to repetition operator: `*`"),
        ("[a", "missing closing ]: `[a`"),
        ("[z-a]", "invalid character class range: `z-a`"),
        ("[[:foo:]]", "invalid character class range: `[:foo:]`"),
        ("a{1001}", "invalid repeat count: `{1001}`"),
        ("(a{100}){100}", "invalid repeat count: `{100}`"),
        ("\\", "trailing backslash at end of expression: ``"),
        ("\\8", "invalid escape sequence: `\\8`"),
        ("\\x{110000}", "invalid escape sequence: `\\x{110000`"),
        ("(?z)", "invalid or unsupported Perl syntax: `(?z`"),
        ("(?=a)", "invalid or unsupported Perl syntax: `(?=`"),
        ("(?P<a-b>x)", "invalid named capture: `(?P<a-b>`"),
        ("(?P<n", "invalid named capture: `(?P<n`"),
    ],
)
def test_errors_are_gos(expression: str, problem: str) -> None:
    with pytest.raises(RegexpError) as caught:
        compile_regexp(expression)
    assert str(caught.value) == f"error parsing regexp: {problem}"


@pytest.mark.parametrize(
    ("expression", "text", "groups"),
    [
        ("^db-(.*?)-([^-]+?)$", "db-new-york-main", ["db-new-york-main", "new-york", "main"]),
        ("a{,2}", "a{,2}", ["a{,2}"]),
        ("(?i)FOO", "a foo", ["foo"]),
        ("(?s).", "\n", ["\n"]),
        ("(?m)^b$", "a\nb\nc", ["b"]),
        ("(?U)a+", "aaa", ["a"]),
        ("(?P<x>a)(?:b)(c)?", "ab", ["ab", "a", ""]),
        ("[[:^alpha:]]+", "ab12", ["12"]),
        ("\\pLu?", "1x", ["x"]),
        ("\\p{Lu}", "xY", ["Y"]),
        ("[^\\D]", "a7", ["7"]),
        ("\\x41\\x{42}\\103", "ABC", ["ABC"]),
        ("\\Qa.b\\E+", "a.bb", ["a.bb"]),
        ("(a|ab)(c|bcd)(d*)", "abcd", ["abcd", "a", "bcd", ""]),
        ("x", "y", None),
    ],
)  # fmt: skip
def test_groups_are_gos(expression: str, text: str, groups: list[str] | None) -> None:
    assert groups_of(expression, text) == groups
    assert bool(matching(expression, [text])) is (groups is not None)


def test_agrees_with_an_engine_that_backtracks() -> None:
    rng = random.Random(7)
    compared = 0
    while compared < 600:
        expression = "".join(rng.choice("ab(|)*+?.^[]2\\bw") for _ in range(rng.randint(1, 7)))
        try:
            compile_regexp(expression)
            with warnings.catch_warnings():
                warnings.simplefilter("ignore")
                theirs = re.compile(expression)
        except (RegexpError, re.error):
            continue
        compared += 1
        text = "".join(rng.choice("ab\n 2") for _ in range(rng.randint(0, 6)))
        found = theirs.search(text)
        wanted = [g or "" for g in (found.group(0), *found.groups())] if found else None
        assert groups_of(expression, text) == wanted, (expression, text)
        assert bool(matching(expression, [text])) is (found is not None), (expression, text)


def test_what_makes_others_backtrack_is_linear_here() -> None:
    regexp, text = compile_regexp("^(a+)+$"), "a" * 20_000 + "b"
    assert run_to_completion(regexp.matching([text], Effort(2 * len(text)))) == set()


def test_a_hostile_expression_is_interrupted_within_one_text_and_given_up() -> None:
    regexp = compile_regexp("(a|b)*a[ab]{400}c")
    text = "".join(random.Random(1).choices("ab", k=5000))
    with pytest.raises(TooCostlyError):
        run_to_completion(regexp.matching([text], Effort(500_000)))
    taken = sum(1 for _ in regexp.matching([text[:800]], Effort(10**9)))
    assert taken > 50


def test_a_long_text_is_matched_in_pieces() -> None:
    text = "ab" * 50_000
    assert run_to_completion(compile_regexp("b{2}|ab$").matching([text, "x"], Effort(10**6))) == {
        text
    }
    assert sum(1 for _ in compile_regexp("b{2}").matching([text], Effort(10**6))) > 10


def test_what_was_learned_of_texts_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(regexp_engine, "LEARNED_MAX", 200)
    texts = [chr(code) + "x" for code in range(100, 400)]
    assert run_to_completion(compile_regexp("[a-z]x|\\d").matching(texts, Effort(10**6))) == {
        chr(code) + "x" for code in range(100, 123)
    }


@pytest.mark.parametrize("expression", ["we", "^we", "eb$", "^web$", "", "^", "$", "^$"])
def test_plain_texts_are_found_without_a_program(expression: str) -> None:
    texts = ["web", "we", "a web", "eb", "", "web\n"]
    wanted = {text for text in texts if re.search(expression.replace("$", "\\Z"), text)}
    assert matching(expression, texts) == wanted


def test_too_large_programs_are_refused() -> None:
    with pytest.raises(RegexpError, match="expression too large"):
        compile_regexp("(?:abcdefgh){1000}")
    with pytest.raises(RegexpError, match="expression too large"):
        compile_regexp("a" * 5000)
    with pytest.raises(RegexpError, match="nests too deeply"):
        compile_regexp("(" * 500)


def test_filters_of_events_are_small_and_quick() -> None:
    assert matching("^web-[0-9]+$", [f"web-{n}" for n in range(500)] + ["db"]) == {
        f"web-{n}" for n in range(500)
    }
    with pytest.raises(RegexpError, match="expression too large"):
        matching("a{600}", ["a"])
    with pytest.raises(RegexpError, match="expression takes too long"):
        matching("(.|a)*a(.|b){60}c", ["".join(random.Random(1).choices("ab", k=2000))])
