"""`make screenshots`: pictures of every screen of the console, in a healthy world and in a broken one.

All go into build/screenshots, in light, in dark and at the width of a phone. Those that the documentation
shows are copied to docs/assets/console. They look as in the documentation if the font Inter is installed.
"""

import shutil
from pathlib import Path

from playwright.sync_api import expect

from proconsul.testing.worlds import World
from tests.e2e.console_browser import DESKTOP, PHONE, Console, chromium, tab
from tests.e2e.console_world import shop

ROOT = Path(__file__).parents[2]
PICTURES = ROOT / "build/screenshots"
DOCUMENTED = (
    "federation",
    "broken-federation-dark",
    "recovered-timeline",
    "what-if",
    "traffic",
    "traffic-failover",
)


def photograph(console: Console, name: str) -> None:
    page = console.page
    console.settles()
    page.screenshot(path=PICTURES / f"{name}.png")
    page.emulate_media(color_scheme="dark")
    page.screenshot(path=PICTURES / f"{name}-dark.png")
    page.emulate_media(color_scheme="light")
    console.resize(PHONE)
    page.screenshot(path=PICTURES / f"{name}-phone.png")
    console.resize(DESKTOP)


def healthy(console: Console, token: str) -> None:
    console.visit("federation")
    console.shows("Sign in with a token")
    photograph(console, "sign-in")
    console.submit("Sign in", Secret=token)
    console.shows("All servers, gateways and links work")
    console.page.wait_for_timeout(30_000)  # The charts of the servers need some points.
    for name in console.tour():
        photograph(console, name)


def broken(console: Console, world: World) -> None:
    console.visit("nodes?dc=singapore")
    console.shows("singapore-app1")
    world.envoy(world.gateways("singapore")[0]).kill()
    for address, text in (
        ("nodes?dc=singapore", "singapore does not answer"),
        ("services", "singapore does not answer"),
        ("servers?dc=singapore", "singapore does not answer"),
        ("traffic", "incomplete"),
        ("path-test?from=virginia&to=singapore", "does not reach"),
        ("what-if?datacenter=virginia", "incomplete"),
        ("certificates", "incomplete"),
        ("keys?dc=singapore", "singapore does not answer"),
        ("history", "so far"),
        ("federation", "no failover"),
    ):
        console.visit(address)
        console.shows(text)
        expect(console.page.get_by_label("virginia: unknown", exact=True)).to_have_count(0)
        photograph(console, f"broken-{address.partition('?')[0]}")
    console.visit("services?service=shipping")
    console.shows("singapore (unknown)")
    photograph(console, "broken-service")
    world.start_envoy(world.gateways("singapore")[0])
    world.api(world.servers()[0]).request("POST", "/v1/operator/raft/transfer-leader")
    console.visit("history")
    expect(console.page.get_by_text("is the leader").first).to_be_visible(timeout=60_000)
    world.kill_host(world.servers("frankfurt")[2])
    console.visit("servers")
    console.shows("What to do")
    photograph(console, "degraded-servers")
    console.visit("federation")
    console.shows("Server frankfurt-s3 in frankfurt fails")
    photograph(console, "degraded-federation")
    console.visit("history")
    expect(console.page.get_by_text("frankfurt-s3: ").first).to_be_visible(timeout=60_000)
    world.start_host(world.servers("frankfurt")[2])
    console.page.wait_for_timeout(45_000)
    photograph(console, "recovered-timeline")
    world.kill_host(world.servers("frankfurt")[0])
    console.shows("The agent does not answer")
    photograph(console, "broken-agent")


def main() -> None:
    with (
        shop(primary_servers=3) as world,
        chromium() as browser,
        tab(browser, world.url(world.servers()[0])) as console,
    ):
        assert world.spec.acl is not None
        healthy(console, world.spec.acl.master)
        broken(console, world)
    for name in DOCUMENTED:
        shutil.copy(PICTURES / f"{name}.png", ROOT / "docs/assets/console")
    print(f"The pictures are in {PICTURES}")


if __name__ == "__main__":
    main()
