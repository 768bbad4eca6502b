"""With only OpenSSH and a browser, a person signs in at a real entrance, and uses a command from her list."""

import http.client
import os
import re
import shlex
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest

from proconsul.dev.ports import free_ports
from proconsul.dev.waiting import until
from tests.support.entrance_site import LOOPBACK, START_S, EntranceSite, entrance_site
from tests.support.oidc_support import Provider, serving_provider

pytestmark = [pytest.mark.peer, pytest.mark.nightly]

ADA = "ada@example.com"


class Session:
    """`ssh` without a command."""

    def __init__(self, process: subprocess.Popen[bytes], output: Path) -> None:
        self.process = process
        self._output = output

    def type(self, keys: str) -> None:
        assert self.process.stdin
        os.write(self.process.stdin.fileno(), keys.encode())

    def shows(self, pattern: str) -> str:
        """Waits for a pattern, and returns its last match."""
        found = until(
            lambda: re.findall(pattern, self._output.read_text()), pattern, START_S, accept=bool
        )
        return str(found[-1])


@contextmanager
def session(site: EntranceSite, name: str, *options: str) -> Iterator[Session]:
    output = site.directory / f"{name}.log"
    with (
        output.open("wb") as file,
        subprocess.Popen(
            site.ssh(ADA, *options), stdin=subprocess.PIPE, stdout=file, stderr=file
        ) as process,
    ):
        try:
            yield Session(process, output)
        finally:
            process.kill()


def return_path(provider: Provider, auth_url: str, **claims: str) -> str:
    state, code = provider.authorize(auth_url, **claims)
    return f"/oidc/callback?state={state}&code={code}"


def browse(port: int, path: str) -> tuple[int, str]:
    """Returns the status, and the `Location` or else the page."""
    with closing(http.client.HTTPConnection(LOOPBACK, port, timeout=START_S)) as connection:
        connection.request("GET", path)
        with connection.getresponse() as response:
            return response.status, response.headers["Location"] or response.read().decode()


def refusal(site: EntranceSite, target: str) -> str:
    command = site.ssh(ADA, "-W", f"{target}:80")
    result = subprocess.run(command, input="", capture_output=True, text=True, check=False)
    assert result.returncode
    return result.stderr.replace(target, "TARGET")


def add_ada(site: EntranceSite, provider: Provider) -> None:
    site.add_person("carl")  # This waits for the server.
    site.client.acl.create_auth_method(name="staff", type="oidc", config=provider.config())
    site.client.acl.create_binding_rule(
        auth_method="staff", bind_type="role", bind_name="people-dial"
    )
    site.command("people", "add", "-sign-in=staff", f"-ssh-key={site.key}.pub", ADA)


def test_she_signs_in_by_pasting_or_by_her_browser_until_she_is_removed(tmp_path: Path) -> None:
    with ExitStack() as stack:
        provider = stack.enter_context(serving_provider())
        site = stack.enter_context(entrance_site(tmp_path))
        add_ada(site, provider)
        site.add_service("wiki", int(provider.issuer.url.rpartition(":")[2]))
        site.add_service("payroll", free_ports(1)[0])
        site.command("intention", "create", "people", "*")
        site.command("intention", "create", "-deny", "people", "payroll")
        until(lambda: "You are not signed in" in refusal(site, "wiki.hub"), accept=bool)

        # She pastes into a terminal. A colleague's account gives nothing.
        terminal = stack.enter_context(session(site, "terminal", "-tt"))
        url = terminal.shows(r"http://\S+/authorize\S+")
        terminal.type(
            f"http://localhost:8550{return_path(provider, url, email='bo@example.com')}\r"
        )
        terminal.shows("you have signed in as bo@example.com")
        assert "You are not signed in" in refusal(site, "wiki.hub")
        terminal.type("login\r")
        url = terminal.shows(r"(?s)login\s.*(http://\S+/authorize\S+)")
        terminal.type(f"http://localhost:8550{return_path(provider, url)}\r")
        *start, forward, destination = shlex.split(terminal.shows(r"ssh -N .*"))

        # The command from her list works. Its local port is taken here, by the service itself.
        assert start == ["ssh", "-N", "-p", str(site.port), "-L"]
        assert destination == f"{ADA}@{LOOPBACK}"
        local, callback = free_ports(2)
        tunnel = f"{LOOPBACK}:{local}:{forward.partition(':')[2]}"
        browser = f"{LOOPBACK}:{callback}:localhost:8550"
        piped = stack.enter_context(session(site, "piped", "-T", "-L", tunnel, "-L", browser))
        piped.shows("Ctrl-C ends")
        assert piped.process.stdin
        piped.process.stdin.close()
        until(lambda: browse(local, "/keys")[0] == 200, "the wiki", START_S, accept=bool)

        denied = refusal(site, "payroll.hub")
        assert "TARGET is not among the names that you may reach" in denied
        assert refusal(site, "nothing.hub") == refusal(site, "wiki.nowhere") == denied

        # She extends the sign-in with her browser alone.
        status, url = browse(callback, "/")
        assert status == 303
        status, page = browse(callback, return_path(provider, url))
        assert (status, page.startswith(f"You are signed in as {ADA} until")) == (200, True)

        terminal.type("\x04")
        assert terminal.process.wait(START_S) == 0
        site.command("people", "remove", ADA)
        piped.shows("Your access has ended")
        assert "Traceback" not in site.entrance.tail(1000)
