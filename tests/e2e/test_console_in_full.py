"""How fast the console is. `make test-all` prints the figures, which need a quiet machine."""

import json
import time
from collections.abc import Iterator

import pytest

from proconsul.testing.worlds import World
from tests.e2e.console_browser import Console, chromium, tab
from tests.e2e.console_world import SERVICES, register_many, shop

pytestmark = [pytest.mark.peer, pytest.mark.timeout(400), pytest.mark.nightly, pytest.mark.alone]

NOTE_FIRST_PICTURE = """window.firstPicture = new Promise((resolve) => {
  const look = () =>
    document.querySelector(".map .site") ? resolve(performance.now()) : requestAnimationFrame(look);
  look();
})"""
TIMELINE = ["devtools.timeline", "disabled-by-default-devtools.timeline"]


def longest_task_ms(trace: bytes) -> float:
    """Returns the CPU time of the longest task of the page's thread, including layout and painting.

    The elapsed time would also count the agents and proxies, which share the browser's cores only here.
    """
    events = json.loads(trace)["traceEvents"]
    thread = next(event["tid"] for event in events if event["name"] == "FireAnimationFrame")
    tasks = [event for event in events if (event["tid"], event["name"]) == (thread, "RunTask")]
    return max(task.get("tdur", 0) for task in tasks) / 1000


@pytest.fixture(scope="module")
def world() -> Iterator[World]:
    with shop() as running:
        register_many(running.api(running.servers()[0]), 10_000)
        yield running


@pytest.fixture
def console(world: World) -> Iterator[Console]:
    url = world.url(world.servers()[0])
    with chromium() as browser, tab(browser, url, world.spec.acl.master) as opened:
        # The browser finishes its own start with a page that is not the console.
        opened.page.goto(f"{url}/v1/status/leader", wait_until="networkidle")
        yield opened


def test_the_map_appears_within_a_second(console: Console) -> None:
    console.page.add_init_script(NOTE_FIRST_PICTURE)
    console.visit("federation")
    elapsed_ms = console.page.evaluate("firstPicture")
    sizes = console.page.evaluate("performance.getEntries().map(e => e.transferSize ?? 0)")
    print(f"first picture: {elapsed_ms:.0f} ms, {sum(sizes) / 1000:.0f} KB")
    assert elapsed_ms < 1000


def test_10000_services_scroll_filter_and_change_without_a_pause(
    console: Console, world: World
) -> None:
    page = console.page
    console.visit("services")
    total = 10_000 + len({*SERVICES, "consul", "mesh-gateway"})
    console.shows(f"{total:,} services")
    page.get_by_role("searchbox").focus()
    page.mouse.move(700, 500)
    page.context.browser.start_tracing(page=page, categories=TIMELINE)
    world.api(world.servers()[0]).put("/v1/agent/service/register", {"Name": "newcomer"})
    for _ in range(40):
        page.mouse.wheel(0, 9000)
    for key in [*"bulk team-17", *["Backspace"] * 12]:
        page.keyboard.press(key, delay=80)
    pause_ms = longest_task_ms(page.context.browser.stop_tracing())
    console.shows(f"{total + 1:,} services")
    print(f"longest pause: {pause_ms:.0f} ms")
    assert 0 < pause_ms < 50


def test_a_killed_gateway_is_red_within_seconds(console: Console, world: World) -> None:
    console.visit("federation")
    console.shows("All servers, gateways and links work")
    began = time.monotonic()
    world.envoy(world.gateways("singapore")[0]).kill()
    console.shows("singapore-g1: fails")
    elapsed_s = time.monotonic() - began
    print(f"the gateway is red after {elapsed_s:.1f} s")
    assert elapsed_s < 10
