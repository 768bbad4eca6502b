"""Each fallback for an older release of ours names the release that deletes it (CONTRIBUTING.md)."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from itertools import groupby
from pathlib import Path

import pytest

from proconsul import VERSION
from proconsul.compat.releases import BASELINE_VERSION
from tests.support.previous_build import OLDEST_REACHABLE_VERSION

ROOT = Path(__file__).parents[3]
FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)
SUFFIXES = (".py", ".js", ".toml", "")
_GAP = r'[\s#/*"]+'  # A phrase may continue on the next line of a comment.
DEADLINE = re.compile(rf"Remove{_GAP}in{_GAP}(\d+\.\d+)")
KEPT = re.compile(_GAP.join(["Keep", "while", r"(\d+\.\d+)\.\d+", "is", "reachable"]))
PERMANENT = re.compile(_GAP.join(["Permanent,", "for", "stored", "data"]))
DEFINITIONS = (f'VERSION = "{VERSION}"', f'BASELINE_VERSION = "{BASELINE_VERSION}"')


def minor_release(version: str) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", version)[:2]))


def mentions_of(releases: list[str]) -> re.Pattern[str]:
    """Matches `0.2.0` and `release 0.2`, but no address, and not `0.2 s` or `memberlist 0.2.2`.

    `0.3.0 or later` is a requirement, and not a fallback. `version=0.4.0` is a parameter of a media type.
    """
    full = "|".join(map(re.escape, releases))
    short = "|".join(re.escape(release.rpartition(".")[0]) for release in releases)
    return re.compile(
        rf"((?<![\d.=])({full})|(Release|release|proconsul) ({short}))(?!\.?\d| or later)"
    )


def scopes(name: str, text: str) -> Iterator[range]:
    """Yields the lines that one mark covers: a comment, a docstring, or a function.

    In a file that is not Python, a mark covers its paragraph.
    """
    is_python = name.endswith(".py")
    numbered = enumerate(line.strip() for line in text.splitlines())
    for is_block, rows in groupby(
        numbered, lambda row: row[1][:1] == "#" if is_python else bool(row[1])
    ):
        numbers = [number for number, _ in rows]
        if is_block:  # A comment also covers the line below it.
            yield range(numbers[0], numbers[-1] + 2)
    for node in ast.walk(ast.parse(text)) if is_python else ():
        is_docstring = isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)
        if isinstance(node, ast.stmt) and (is_docstring or isinstance(node, FUNCTIONS)):
            yield range(node.lineno - 1, node.end_lineno or node.lineno)


def is_marked(text: str) -> bool:
    return bool(DEADLINE.search(text) or KEPT.search(text) or PERMANENT.search(text))


def violations(name: str, text: str, version: str, mention: re.Pattern[str]) -> Iterator[str]:
    for found in DEADLINE.finditer(text):
        if minor_release(found[1]) <= minor_release(version):
            number = text.count("\n", 0, found.start()) + 1
            yield f"{name}:{number}: this is release {version}, so delete this fallback"
    for found in KEPT.finditer(text):
        if minor_release(found[1]) < minor_release(OLDEST_REACHABLE_VERSION):
            number = text.count("\n", 0, found.start()) + 1
            yield f"{name}:{number}: {found[1]} need not be reachable, so delete this fallback"
    lines = text.splitlines()
    mentions = [at for at, line in enumerate(lines) if "0." in line and mention.search(line)]
    if not mentions:
        return
    if name.endswith(".py") and is_marked(ast.get_docstring(ast.parse(text)) or ""):
        return
    marked = [
        rows for rows in scopes(name, text) if is_marked("\n".join(lines[rows.start : rows.stop]))
    ]
    for number in mentions:
        line = lines[number]
        is_covered = is_marked(line) or any(number in rows for rows in marked)
        if not is_covered and line not in DEFINITIONS:
            yield (
                f"{name}:{number + 1}: this names a release of ours, so add `Remove in X.Y.0.` or"
                " `Permanent, for stored data.`"
            )


def test_no_fallback_has_expired_or_lacks_a_deadline() -> None:
    releases = re.findall(r"^## (\d+\.\d+\.\d+)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)
    assert BASELINE_VERSION in releases
    mention = mentions_of(releases)
    found: list[str] = []
    for path in (*(ROOT / "src/proconsul").rglob("*"), *(ROOT / "packaging").rglob("*")):
        if path.suffix in SUFFIXES and path.is_file():
            text = path.read_text(errors="replace")
            if "do not edit" not in text[:400].lower():
                found += violations(str(path.relative_to(ROOT)), text, VERSION, mention)
    assert not found, "\n".join(found)


@pytest.mark.parametrize(
    ("text", "version", "error"),
    [
        ("# For 0.3.0. Remove in 0.5.0.", "0.4.9", ""),
        ("# For 0.3.0. Remove in 0.5.0.", "0.5.0", "delete this fallback"),
        ("# For 0.3.0. Remove in 0.5.0.", "0.5.0rc1", "delete this fallback"),
        ("# For older servers. Remove\n# in 0.5.0.", "0.10.0", "delete this fallback"),
        (f"# Keep while {OLDEST_REACHABLE_VERSION} is reachable.", "9.0.0", ""),
        ("# Keep while 0.2.0 is\n# reachable.", "0.4.0", "delete this fallback"),
        ("x = 1  # For 0.3.0.", "0.4.0", "names a release"),
        ('x = "as release 0.2 does"', "0.4.0", "names a release"),
        ('a = 1\n"""Remove in 0.5.0."""\nb = 2\n"""For 0.2.0."""', "0.4.0", "names a release"),
        ('def read():\n    """Permanent, for stored data."""\n    return "0.2.0"', "9.0.0", ""),
        ('"""Remove in 0.5.0."""\nx = "0.3.0"', "0.4.0", ""),
        ('x = "start it with release 0.3.0 or later"', "0.4.0", ""),
        ("# 10.2.0.1, 0.2.0.9, memberlist 0.2.2, and 0.2 s", "0.4.0", ""),
    ],
)
def test_the_check_finds_each_kind_of_violation(text: str, version: str, error: str) -> None:
    found = list(violations("module.py", text, version, mentions_of(["0.2.0", "0.3.0"])))
    assert [error in message for message in found] == ([True] if error else [])
