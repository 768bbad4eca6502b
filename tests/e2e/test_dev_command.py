"""`proconsul dev` as a user runs it."""

import json
import re
import signal
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest

from proconsul.dev import netns
from proconsul.dev.waiting import WAIT_TIMEOUT_S
from tests.e2e.e2e_support import agents_in, settles
from tests.support import peers
from tests.support.planted_faults import demo_with_a_direct_dial

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.ci]
_DEV = [sys.executable, "-m", "proconsul.cli.main", "dev"]


def _namespaces_of(pid: int) -> list[str]:
    return [
        line for line in netns.run(["ip", "netns", "list"]).split() if line.startswith(f"pc{pid}-")
    ]


def _shows_healthy_traffic(url: str) -> None:
    address = f"{url}/v1/internal/mesh/traffic"
    with urllib.request.urlopen(address, timeout=WAIT_TIMEOUT_S) as response:
        calls = json.load(response)["Calls"]
    served = [call for call in calls if call["Rate"] > call["Errors"] and call["P95"]]
    assert ("web", "dc2") in [(call["Source"], call["DestinationDatacenter"]) for call in served]


def test_stays_up_publishes_http_and_stops_on_interrupt(tmp_path: Path) -> None:
    peers.namespaces()
    peers.envoy()
    process = subprocess.Popen(
        [*_DEV, "-netns", "-dir", str(tmp_path)], stdout=subprocess.PIPE, text=True
    )
    assert process.stdout is not None
    with process, process.stdout as output:
        seen = []
        url = ""
        for line in output:
            seen.append(line)
            if line.strip().startswith("http://127.0.0.1:") and not url:
                url = line.split()[0]
            if "Ctrl-C" in line:
                break
        assert url, "".join(seen)
        assert re.search(r"router of dc1: 0 packets.*\s+router of dc2: [1-9]", "".join(seen))
        with urllib.request.urlopen(f"{url}/v1/status/leader", timeout=WAIT_TIMEOUT_S) as response:
            assert b":8300" in response.read()
        assert f"{url}/ui/" in "".join(seen)
        with urllib.request.urlopen(url, timeout=WAIT_TIMEOUT_S) as response:
            assert b"<title>proconsul</title>" in response.read()
        assert " mesh top " in "".join(seen)
        settles(lambda: _shows_healthy_traffic(url))
        assert _namespaces_of(process.pid)
        assert agents_in(tmp_path)
        process.send_signal(signal.SIGINT)
        rest = output.read()
        assert process.wait(WAIT_TIMEOUT_S) == 0, rest
    assert "no process, no namespace is left" in rest
    assert not _namespaces_of(process.pid)
    assert not agents_in(tmp_path)


def test_the_demo_fails_if_a_server_dials_directly(tmp_path: Path) -> None:
    peers.namespaces()
    done = demo_with_a_direct_dial(tmp_path, "-netns")
    assert done.returncode == 1
    assert re.search("NOT PROVED.*not isolated", done.stdout), done.stdout
    assert re.search(r"router of dc2: .*, [1-9]\d* to anything else", done.stdout)


def test_falls_back_to_loopback_if_kernel_settings_are_read_only(tmp_path: Path) -> None:
    """A container with CAP_SYS_ADMIN can create namespaces, but cannot enable forwarding in them."""
    peers.namespaces()
    script = 'mount -o bind,ro /proc/sys /proc/sys && "$@" | head -1'
    argv = ["unshare", "--mount", "sh", "-c", script, "sh", *_DEV, "-once", "-dir", str(tmp_path)]
    assert "loopback" in netns.run(argv)


def test_ends_cleanly_when_nobody_reads_any_more(tmp_path: Path) -> None:
    """As `make demo | head -1`."""
    argv = [*_DEV, "-loopback", "-dir", str(tmp_path)]
    process = subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    assert process.stdout is not None
    assert process.stderr is not None
    assert process.stdout.readline()
    process.stdout.close()
    with process.stderr as complaints:
        assert complaints.read() == ""
    assert process.wait(WAIT_TIMEOUT_S) == 0
    assert not agents_in(tmp_path)


def test_the_next_world_removes_the_leftovers_of_a_killed_one(tmp_path: Path) -> None:
    peers.namespaces()
    process = subprocess.Popen(
        [*_DEV, "-netns", "-dir", str(tmp_path)], stdout=subprocess.PIPE, text=True
    )
    assert process.stdout is not None
    with process, process.stdout as output:
        for line in output:
            if "agents started" in line:
                break
        process.kill()
        # Once the process has been waited for, the world of any other test may remove them.
        assert _namespaces_of(process.pid)
    netns.remove_stale()

    def nothing_is_left() -> None:
        assert not _namespaces_of(process.pid)
        assert not agents_in(tmp_path), "programs outlived the world that started them"

    settles(nothing_is_left)


@pytest.mark.parametrize(
    ("argv", "complaint"),
    [
        (["-datacenters", "6"], "not within 1 to 5"),
        (["-servers", "2"], "neither 1 nor 3"),
        (["-loopback", "-servers", "3"], "three need -netns"),
        (["-loopback", "-netns"], "exclude each other"),
        (["-datacentres", "2"], "flag provided but not defined"),
        (["-once", "two"], "unexpected arguments: two"),
        (["-once", "-dir", "/dev/null/x"], "name a directory to write to by -dir"),
    ],
)
def test_refuses_what_it_cannot_build(argv: list[str], complaint: str) -> None:
    done = subprocess.run([*_DEV, *argv], capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert complaint in done.stderr
