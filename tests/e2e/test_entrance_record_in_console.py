"""The record agrees with what a device has seen, also after a kill, in the command and in a browser."""

import csv
import json
import socket
import subprocess
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from proconsul.dev.waiting import until
from tests.e2e.console_browser import chromium, tab
from tests.support.entrance_site import LOOPBACK, START_S, EntranceSite, entrance_site

pytestmark = [pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(400)]

PERSON = "carl@example.com"
MARKUP = "=<img/src=x>"
REQUEST = b"read register 7"
RESPONSE = b"42"


def _rows(site: EntranceSite) -> list[Any]:
    """Returns the answered connections, the oldest first."""
    report = json.loads(site.command("people", "connections", "-format=json"))
    rows = reversed(report["Connections"])
    return [row for row in rows if row["Outcome"] == "answered"]


def _call(site: EntranceSite, device: socket.socket, stack: ExitStack) -> socket.socket:
    """Sends `REQUEST` by OpenSSH, answers it as the device, and returns the device's end."""
    command = site.ssh(PERSON, "-W", "plc:502")
    ssh = stack.enter_context(
        subprocess.Popen(command, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    )
    stack.callback(ssh.kill)
    assert ssh.stdin
    assert ssh.stdout
    ssh.stdin.write(REQUEST)
    while True:  # The health check of the sidecar may connect, too.
        connection = stack.enter_context(device.accept()[0])
        if connection.recv(len(REQUEST), socket.MSG_WAITALL) == REQUEST:
            break
    connection.sendall(RESPONSE)
    assert ssh.stdout.read(len(RESPONSE)) == RESPONSE
    ssh.stdin.close()
    return connection


def test_the_record_has_each_call_once_with_its_bytes_or_an_unknown_end(tmp_path: Path) -> None:
    with ExitStack() as stack:
        device = stack.enter_context(socket.create_server((LOOPBACK, 0)))
        device.settimeout(START_S)
        site = stack.enter_context(entrance_site(tmp_path))
        site.add_person(PERSON)
        access_log = tmp_path / "access.log"
        logs = {"Enabled": True, "Type": "file", "Path": str(access_log)}
        site.client.config.put({"Kind": "proxy-defaults", "Name": "global", "AccessLogs": logs})
        site.command("intention", "create", "contractor", "plc")
        site.add_service("plc", device.getsockname()[1])
        until(lambda: site.client.health.connect("plc", passing=True), "", 120, accept=bool)

        _call(site, device, stack).close()
        refused = site.ssh(PERSON, "-W", f"{MARKUP}:80")
        assert subprocess.run(refused, check=False, timeout=START_S).returncode
        _call(site, device, stack)
        until(lambda: [row["End"] for row in _rows(site)], accept=["ended", "open"].__eq__)
        site.entrance.kill()
        site.entrance.start()
        until(
            lambda: [row["End"] for row in _rows(site)], "", 60, accept=["ended", "unknown"].__eq__
        )
        first, second = _rows(site)
        assert (first["Person"], first["Target"]) == (PERSON, "plc.hub:502")
        assert (first["BytesSent"], first["BytesReceived"]) == (len(REQUEST), len(RESPONSE))
        assert first["Key"] in subprocess.check_output(
            ["ssh-keygen", "-lf", site.keys[PERSON]], text=True
        )
        assert (second["BytesSent"], second["Ended"]) == (None, "")

        def callers() -> list[str]:
            lines = access_log.read_text().splitlines()
            return [json.loads(line)["downstream_peer_uri_san"] or "" for line in lines]

        until(callers, "", 60, accept=lambda uris: any("/svc/contractor" in uri for uri in uris))

        settings = site.client.settings
        browser = stack.enter_context(chromium())
        console = stack.enter_context(tab(browser, f"http://{settings.address}", settings.token))
        console.visit("connections")
        for text in (
            "plc.hub:502",
            f"{MARKUP}:80",
            "15 B / 2 B",
            "unknown",
            "connect dial",
            "hub/s1",
        ):
            console.shows(text)
        console.page.get_by_role("textbox", name="Target").fill(MARKUP)
        console.press("Show")
        console.shows("1 connection")

        def exported(label: str) -> str:
            with console.page.expect_download() as download:
                console.press(label)
            return download.value.path().read_text()

        [row] = csv.DictReader(exported("Export CSV").splitlines())
        assert (row["Target"], row["Outcome"]) == (f"'{MARKUP}:80", "refused")
        assert json.loads(exported("Export JSON"))["Connections"][0]["Target"] == f"{MARKUP}:80"
