"""Each "cannot" of the security model names its test, as `([test](../../tests/PATH.py "test_NAME"))`.

A claim is a sentence with "cannot" or "never", or any sentence in a column whose heading has that word. The
link stands before the sentence's full stop.
"""

import re
from collections.abc import Iterator

from tests.unit.docs.test_divergences import ROOT, names_in

PAGE = (ROOT / "docs/explanation/security-model.md").read_text(encoding="utf-8")
EVIDENCE = re.compile(r'\]\(\.\./\.\./(tests/\S+\.py) "(\w+)"\)')
DENIAL = re.compile(r"(?i)\b(?:cannot|can't|can no(?:t| longer)|can neither|never)\b")


def sentences(text: str) -> list[str]:
    return [part for part in re.split(r"(?<=\.)(?:\*\*)?\s+|\n- ", text.strip()) if part]


def claims(page: str) -> Iterator[str]:
    for block in page.split("\n\n"):
        if not block.startswith("|"):
            yield from filter(DENIAL.search, sentences(block))
            continue
        headings, _, *rows = (line.split("|") for line in block.splitlines())
        for row in rows:
            for heading, cell in zip(headings, row, strict=True):
                yield from (text for text in sentences(cell) if DENIAL.search(f"{heading} {text}"))


def test_every_claim_names_a_test() -> None:
    assert [claim for claim in claims(PAGE) if not EVIDENCE.search(claim)] == [], __doc__


def test_the_named_tests_exist() -> None:
    assert [
        (path, name) for path, name in EVIDENCE.findall(PAGE) if name not in names_in(path)
    ] == []


def test_claims_are_found_in_prose_in_cells_and_under_a_heading() -> None:
    page = "A can. B\ncannot.\n\n| Can | Cannot |\n|---|---|\n| C. D never | E. F |"
    assert list(claims(page)) == ["B\ncannot.", "D never", "E.", "F"]
