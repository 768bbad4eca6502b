"""Go's regular expressions: what they match, their errors, and that they cannot run away."""

import random
import re
import warnings

import pytest

from proconsul.domain.golang.regexp import RegexpError, check_for_envoy, compile_regexp


def groups_of(expression: str, text: str) -> list[str] | None:
    return compile_regexp(expression, captures=True).groups(text)


def matching(expression: str, texts: list[str]) -> set[str]:
    return compile_regexp(expression).select(texts)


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
        ("(?<n>a)", "invalid or unsupported Perl syntax: `(?<`"),
        ("(?P<ä>a)", "invalid named capture: `(?P<ä>`"),
        (r"a\C", r"invalid escape sequence: `\C`"),
        ("\udcff", "invalid UTF-8: `\ufffd`"),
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
        ("a(.)b", "a\udcffb", ["a\udcffb", "\udcff"]),
        (r"\p{Greek}+", "aλλ", ["λλ"]),
        (r"[(?<]\\C", r"<\C", [r"<\C"]),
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
        except RegexpError, re.error:
            continue
        compared += 1
        text = "".join(rng.choice("ab\n 2") for _ in range(rng.randint(0, 6)))
        found = theirs.search(text)
        wanted = [g or "" for g in (found.group(0), *found.groups())] if found else None
        assert groups_of(expression, text) == wanted, (expression, text)
        assert bool(matching(expression, [text])) is (found is not None), (expression, text)


def test_patterns_that_make_other_engines_backtrack_are_linear_here() -> None:
    regexp = compile_regexp("^(a+)+$")
    text = "a" * 20_000 + "b"
    assert not regexp.matches(text)


@pytest.mark.parametrize(
    "expression",
    ["a" * 17_000, "a{0,1000}" * 3, "a?" * 2000, r"\pL" * 30, r"\pL{100}"],
    ids=range(5),
)
def test_too_large_programs_are_refused(expression: str, capfd: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(RegexpError, match="expression too large"):
        compile_regexp(expression)
    assert capfd.readouterr().err == ""


def test_filters_of_events_are_small_and_quick() -> None:
    assert matching("^web-[0-9]+$", [f"web-{n}" for n in range(500)] + ["db"]) == {
        f"web-{n}" for n in range(500)
    }
    with pytest.raises(RegexpError, match="expression takes too long"):
        matching("(.|a)*a(.|b){600}c", ["".join(random.Random(1).choices("ab", k=2000))])


@pytest.mark.parametrize("count", ["{1000000000}", "{1,99999999999}", "{99999999999,}"])
def test_a_huge_count_is_an_error_as_in_go_and_not_a_literal(count: str) -> None:
    with pytest.raises(RegexpError, match="invalid repeat count"):
        compile_regexp(f"a{count}")
    assert compile_regexp(f"a\\{count}").matches(f"a{count}")


@pytest.mark.parametrize("expression", [r"\pL{12}", r"/users/[\pL\pN_-]{1,64}", r"(\pL{8}-){4}"])
def test_envoy_may_repeat_unicode_classes(expression: str) -> None:
    check_for_envoy(expression)


@pytest.mark.parametrize(
    "expression",
    [r"\pL{900}", r"(\pL{30}){30}", r"\pL{30}\Q\E{30}", r"\pL{64}(", "a{1000,999}" * 3],
)
def test_envoy_gets_no_invalid_or_huge_expression(expression: str) -> None:
    with pytest.raises(RegexpError):
        check_for_envoy(expression)
