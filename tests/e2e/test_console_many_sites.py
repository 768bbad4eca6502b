"""The console in Chromium, with 200 datacenters."""

import pytest
from playwright.sync_api import expect

from tests.e2e.console_browser import PHONE, chromium, tab
from tests.e2e.console_many_sites import URL, responses_about, serve, three_in_trouble, troubled
from tests.support import peers

pytestmark = [pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(400)]

VIOLATIONS = "axe.run({runOnly: ['wcag2a', 'wcag2aa']}).then(r => r.violations.map(v => v.id))"


def test_the_faults_of_200_datacenters_come_first_and_each_site_can_be_found() -> None:
    with chromium() as browser, tab(browser, URL) as console:
        page = console.page
        serve(page, responses_about(troubled(200)))
        console.visit("federation")
        expect(page.locator(".site-map a")).to_have_count(200)
        expect(page.locator(".cause")).to_have_count(4)
        expect(page.locator(".site-group").first).to_contain_text("4 failing")
        expect(console.row("ship-000")).to_have_count(0)
        page.get_by_role("searchbox").fill("ship-000")
        expect(console.row("ship-000")).to_contain_text("Offline, last contact")
        page.evaluate(peers.axe().read_text())
        assert page.evaluate(VIOLATIONS) == []
        page.get_by_role("searchbox").fill("shop-197")
        expect(console.row("shop-197")).to_contain_text("Works")
        console.resize(PHONE)
        console.evaluates("document.documentElement.scrollWidth <= innerWidth", True)

        console.visit("services")
        expect(page.locator(".notice")).to_have_count(2)
        page.get_by_role("combobox", name="Datacenter").fill("197")
        page.keyboard.press("Enter")
        console.evaluates("location.hash", "#/services?in=shop-197")


def test_three_of_100_sites_in_trouble_fit_the_first_screen_and_the_others_share_lanes() -> None:
    with chromium() as browser, tab(browser, URL) as console:
        page = console.page
        serve(page, three_in_trouble())
        console.visit("federation")
        first = page.locator("main .card").first
        expect(first.locator("summary").first).to_contain_text("till is down in shop-015")
        for name in ("shop-047", "depot-083"):
            expect(first.get_by_role("link", name=name)).to_be_in_viewport()
        expect(page.locator(".site-group").first).to_contain_text("3 failing")
        expect(
            page.get_by_role("table", name="Datacenters").locator("tr[aria-rowindex]")
        ).to_have_count(4)
        expect(page.get_by_role("columnheader", name="From ↓ to →")).to_be_hidden()
        page.evaluate(peers.axe().read_text())
        assert page.evaluate(VIOLATIONS) == []
        console.follow("Show 97 datacenters without a problem")
        console.shows("100 datacenters")

        console.visit("traffic")
        lanes = page.locator(".swimlane")
        expect(lanes.filter(has_text="shop-004 and 55 alike sites")).to_have_count(1)
        expect(page.get_by_label("till in shop-015: 1 of 1 critical")).to_be_in_viewport()
        assert lanes.count() <= 10
        assert page.evaluate(VIOLATIONS) == []


def test_the_history_of_100_sites_draws_the_three_in_trouble() -> None:
    with chromium() as browser, tab(browser, URL) as console:
        serve(console.page, three_in_trouble())
        console.visit("history")
        expect(console.page.locator(".lanes h2")).to_have_text(
            ["depot-083", "shop-015", "shop-047"]
        )
        console.shows("till: service-down")
        console.shows("3 of 100 datacenters are drawn")
