"""The pages name files, folders and headings that exist."""

import re
import tomllib
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]
SOURCE = ROOT / "src/proconsul"
PAGES = sorted(
    str(page.relative_to(ROOT))
    for pattern in ("*.md", "docs/**/*.md", "tests/golden/**/*.md")
    for page in ROOT.glob(pattern)
)
DATED = ("CHANGELOG.md",)
"""Pages on what was so at their time: files that they name may have moved since."""
LINK = re.compile(r'\]\(([^):#]*?)(?:#([^)]+))?(?: "\w+")?\)')
FILE = re.compile(r"`([\w./-]+/[\w.-]+\.(?:py|md|toml))`")
EXERCISE = {"leader.py", "test_leader.py"}
"""Files that the reader of CONTRIBUTING.md creates."""


@cache
def headings(page: Path) -> set[str]:
    """The anchors that GitHub makes of a page's headings."""
    titles = re.findall(r"(?m)^#+ (.+)$", page.read_text(encoding="utf-8"))
    return {re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-") for title in titles}


def test_the_picture_shows_the_layers_of_the_import_contract() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
    layers = project["tool"]["importlinter"]["contracts"][0]["layers"]
    picture = (ROOT / "docs/assets/layers.svg").read_text(encoding="utf-8")
    boxes = re.findall(r'"bold">(\w+)<', picture)
    assert ["__main__", *boxes] == re.findall(r"\w+", " ".join(layers))


@pytest.mark.ci
@pytest.mark.parametrize("name", PAGES)
def test_links_lead_somewhere(name: str) -> None:
    page = ROOT / name
    for target, anchor in LINK.findall(page.read_text(encoding="utf-8")):
        found = page.parent / target if target else page
        assert found.exists(), target
        assert not anchor or anchor in headings(found), f"{target}#{anchor}"


@pytest.mark.parametrize("name", [page for page in PAGES if not page.startswith(DATED)])
def test_files_that_are_named_exist(name: str) -> None:
    named = set(FILE.findall((ROOT / name).read_text(encoding="utf-8")))
    missing = {file for file in named if not any((base / file).exists() for base in (ROOT, SOURCE))}
    assert {file for file in missing if Path(file).name not in EXERCISE} == set()
