"""The documentation site builds without a warning, and works in Chromium from its files alone."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.e2e.console_browser import DESKTOP, WAIT_TIMEOUT_MS, chromium

pytestmark = pytest.mark.ci

ROOT = Path(__file__).parents[2]


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("site")
    argv = [sys.executable, "-m", "mkdocs", "build", "--site-dir", str(directory)]
    done = subprocess.run(argv, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return directory


def test_links_into_and_out_of_the_readme_stay_on_the_site(site: Path) -> None:
    link = 'href="../overview.html#how-datacenters-reach-each-other"'
    assert link in (site / "how-to/federation.html").read_text()
    assert 'href="how-to/migrating.html"' in (site / "overview.html").read_text()


def test_a_code_block_does_not_restart_a_numbered_list(site: Path) -> None:
    section = (site / "architecture.html").read_text().partition('id="an-http-endpoint"')[2]
    assert section.partition("<h3")[0].count("<ol>") == 1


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
