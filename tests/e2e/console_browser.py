"""Opens the console in a real Chromium."""

import contextlib
import json
from collections.abc import Iterator
from typing import Any

from playwright.sync_api import (
    Browser,
    Error,
    Locator,
    Page,
    Response,
    ViewportSize,
    expect,
    sync_playwright,
)

from proconsul.dev.waiting import Missing, until
from tests.support import peers

WAIT_TIMEOUT_MS = 90_000
INSECURE_HOST = "console.test"
"""A name for 127.0.0.1 that the browser treats like another machine."""
DESKTOP: ViewportSize = {"width": 1360, "height": 860}
PHONE: ViewportSize = {"width": 390, "height": 844}

SCREENS = {
    "federation": ("federation", "Replication lag"),
    "peers": ("peers", "No peers"),
    "history": ("history", "Leader"),
    "connections": ("connections", "No entrance has reported"),
    "path-test": ("path-test?from=virginia&to=singapore", "offered name"),
    "path-of-services": (
        "path-test?from=service:reports@virginia&to=service:payments",
        "reports does not reach payments",
    ),
    "what-if": ("what-if?datacenter=frankfurt", "Nowhere to go"),
    "services": ("services", "storefront"),
    "service": ("services?service=payments", "Denied"),
    "devices": ("devices", "No devices are declared"),
    "edge": ("edge", "Nothing is published"),
    "topology": ("traffic", "Lines are the configured upstreams"),
    "nodes": ("nodes", "frankfurt-app2"),
    "node": ("nodes?node=frankfurt-app2", "the index is being rebuilt"),
    "keys": ("keys?key=shop/checkout.json&compare=virginia", '+ "currency": "USD"'),
    "sessions": ("sessions", "scheduler"),
    "intentions": (
        "intentions?source=reports&destination=payments",
        "reports may not call payments",
    ),
    "config-entries": ("config-entries?kind=service-resolver", "All instances"),
    "certificates": ("certificates", "Intermediate of virginia"),
    "machines": ("machines", "No machines are enrolled"),
    "tokens": ("tokens", "monitoring"),
    "token": ("tokens?accessor=self&access=write&resource=key&name=shop/banner", "Allowed"),
    "policies": ("policies?name=deploy", "shop/secrets/"),
    "roles": ("roles", "on-call"),
    "auth-methods": ("auth-methods?name=pipelines", "role: on-call"),
    "servers": ("servers", "Memory"),
}
"""The address of every screen, and a text that it shows about the shop of `console_world`."""


@contextlib.contextmanager
def chromium() -> Iterator[Browser]:
    """Starts a browser that cannot reach other machines."""
    program = peers.chromium()
    flags = [
        "--disable-gpu",
        "--disable-lcd-text",
        "--disable-smooth-scrolling",
        "--font-render-hinting=none",
        "--no-proxy-server",
        f"--host-resolver-rules=MAP {INSECURE_HOST} 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.*",
    ]
    expect.set_options(timeout=WAIT_TIMEOUT_MS)
    with (
        sync_playwright() as driver,
        contextlib.closing(driver.chromium.launch(executable_path=program, args=flags)) as browser,
    ):
        yield browser


class Console:
    """One tab. Every method waits until the page has what it names."""

    def __init__(self, page: Page, url: str) -> None:
        self.page = page
        self._url = url
        self.faults: list[str] = []
        self.expected_400: set[str] = set()
        """The endpoints below `/v1/`, such as "acl/policy", that the test sends bad input to."""
        page.on("pageerror", lambda error: self.faults.append(error.stack or error.message))
        page.on("response", self._check_status)

    def _check_status(self, response: Response) -> None:
        endpoint = response.url.removeprefix(f"{self._url}/v1/").partition("?")[0]
        is_ours = response.url.startswith(self._url)
        if response.status == 400 and is_ours and endpoint not in self.expected_400:
            self.faults.append(f"400 for {response.url} {response.request.post_data_buffer!r}")

    def visit(self, address: str) -> None:
        self.page.goto(f"{self._url}/ui/#/{address}")
        self._draws()

    def shows(self, text: str) -> None:
        expect(self.page.locator("body")).to_contain_text(text)

    def evaluates(self, script: str, expected: object, argument: object = None) -> None:
        """Waits until the script returns this. The page may be drawn anew while it is examined."""

        def attempt() -> None:
            if (found := self.page.evaluate(script, argument)) != expected:
                raise Missing(repr(found))

        until(attempt, f"{self.page.url} gives {expected!r}", WAIT_TIMEOUT_MS / 1000, 1.0)

    def settles(self) -> None:
        """Waits until no part of the screen is loading."""
        expect(self.page.locator("h1")).to_be_visible()
        expect(self.page.locator(".loading, [data-deciding]")).to_have_count(0)

    def tour(self) -> Iterator[str]:
        """Opens all `SCREENS`, and yields the name of each when it is complete."""
        for name, (address, text) in SCREENS.items():
            self.visit(address)
            if address.startswith("path-test"):
                self.tests_path(text)
            self.shows(text)
            self.settles()
            yield name

    def tests_path(self, text: str) -> None:
        """Runs the path test until it shows the text. On a busy machine, a probe may time out."""

        def attempt() -> None:
            self.press("Run the test")
            self._draws()
            self.settles()
            if text not in (shown := self.page.get_by_role("main").inner_text()):
                raise Missing(shown)

        until(attempt, f"the path test shows {text}", WAIT_TIMEOUT_MS / 1000, 1.0)

    def resize(self, size: ViewportSize) -> None:
        self.page.set_viewport_size(size)
        self._draws()

    def _draws(self) -> None:
        self.page.evaluate(
            "new Promise(done => requestAnimationFrame(() => requestAnimationFrame(done)))"
        )

    def press(self, name: str) -> None:
        self.page.get_by_role("button", name=name, exact=True).click()

    def discard(self) -> None:
        """Closes a dialog into which something was typed."""
        self.press("Cancel")
        self.press("Discard")

    def follow(self, name: str) -> None:
        self.page.get_by_role("main").get_by_role("link", name=name, exact=True).click()

    def row(self, text: str) -> Locator:
        return self.page.get_by_role("row").filter(has_text=text)

    def fill(self, **fields: str) -> None:
        """Fills the dialog's fields by their labels."""
        for label, value in fields.items():
            self.page.get_by_role("dialog").get_by_role("textbox", name=label).fill(value)

    def submit(self, verb: str, **fields: str) -> None:
        """Fills the dialog's fields by their labels, presses its button, and waits for the outcome."""
        self.fill(**fields)
        self.page.get_by_role("dialog").get_by_role("button", name=verb, exact=True).click()
        # The alert of an earlier attempt stays until the next drawing.
        with contextlib.suppress(Error):  # A sign-in may load the page anew before that.
            self.page.evaluate("new Promise(requestAnimationFrame)")
        # A blocking query may show the change earlier, while the dialog still takes all keystrokes.
        expect(self.page.locator("dialog:not(:has([role=alert]))")).to_have_count(0)


@contextlib.contextmanager
def tab(browser: Browser, url: str, token: str | None = None, **options: Any) -> Iterator[Console]:
    """Opens a tab with an empty cache.

    Fails if a script throws, violates the security policy, or gets a 400 that is not in `expected_400`.
    """
    with contextlib.closing(browser.new_context(**{"viewport": DESKTOP, **options})) as context:
        context.set_default_timeout(WAIT_TIMEOUT_MS)
        context.add_init_script(
            "addEventListener('securitypolicyviolation', e => reportError(e.violatedDirective))"
        )
        if token is not None:
            context.add_init_script(
                f"if (location.host) sessionStorage['proconsul.token'] ??= {json.dumps(token)}"
            )
        page = context.new_page()
        console = Console(page, url)
        with page.expect_event("pageerror"):
            page.evaluate("reportError(new Error('planted'))")
        assert "planted" in console.faults.pop()
        yield console
    assert not console.faults, "\n".join(console.faults)
