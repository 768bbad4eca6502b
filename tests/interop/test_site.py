"""The documentation site builds without a warning, and works in Chromium from its files alone."""

import re
import tomllib
from pathlib import Path

import pytest
from playwright.sync_api import expect

from scripts.search import build_site, search
from tests.e2e.console_browser import DESKTOP, WAIT_TIMEOUT_MS, chromium
from tests.support import peers

pytestmark = pytest.mark.ci

DOCS = Path(__file__).parents[2] / "docs"
QUESTIONS = tomllib.loads(Path(__file__).with_name("search_questions.toml").read_text())


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("site")
    build_site(directory)
    return directory


def test_links_into_and_out_of_the_readme_stay_on_the_site(site: Path) -> None:
    link = 'href="../overview.html#two-datacenters"'
    assert link in (site / "tutorials/install.html").read_text()
    assert 'href="how-to/migrating.html"' in (site / "overview.html").read_text()


def test_a_code_block_does_not_restart_a_numbered_list(site: Path) -> None:
    sources = {path.relative_to(DOCS): path.read_text() for path in DOCS.rglob("*.md")}
    lists = {page: len(re.findall(r"(?m)^ *1\. ", text)) for page, text in sources.items()}
    with_lists = {page.with_suffix(".html"): count for page, count in lists.items() if count}
    assert with_lists
    assert {page: (site / page).read_text().count("<ol>") for page in with_lists} == with_lists


@pytest.mark.peer
def test_27_of_30_questions_are_answered_by_the_first_three_results(site: Path) -> None:
    missed = {
        question: found
        for question, found in search(site, list(QUESTIONS), peers.node()).items()
        if not any(location.partition(".html")[0] in QUESTIONS[question] for location in found)
    }
    assert len(QUESTIONS) == 30
    assert len(missed) <= 3, missed


@pytest.mark.peer
def test_the_search_finds_a_runbook_without_a_network(site: Path) -> None:
    with chromium() as browser:
        page = browser.new_page(viewport=DESKTOP)
        requested = []
        page.set_default_timeout(WAIT_TIMEOUT_MS)
        page.on("request", lambda request: requested.append(request.url))
        page.goto((site / "index.html").as_uri())
        page.get_by_role("textbox", name="Search").click()
        expect(page.locator(".md-search-result__meta")).to_have_text("Type to start searching")
        page.get_by_role("textbox", name="Search").press_sequentially("lost quorum")
        page.locator(".md-search-result__link[href*='lost-quorum']").first.click()
        expect(page.locator(".md-content h1")).to_contain_text("Lost quorum")
    assert [url for url in requested if url.startswith("http")] == []
