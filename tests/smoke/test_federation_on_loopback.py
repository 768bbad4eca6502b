"""The real federation of `make test`: two datacenters with Envoy gateways and sidecars.

It is never skipped, because Envoy is a locked dependency and loopback addresses need no root.
"""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.e2e.e2e_support import agents_in
from tests.support.planted_faults import demo_with_a_direct_dial

_README = (Path(__file__).parents[2] / "README.md").read_text(encoding="utf-8")


@pytest.mark.timeout(300)
def test_once_over_loopback_needs_no_root_and_proves_at_socket_level(tmp_path: Path) -> None:
    argv = [sys.executable, "-m", "proconsul", "dev", "-once", "-loopback", "-dir", str(tmp_path)]
    done = subprocess.run([*argv, "-format=json"], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert json.loads(done.stdout)["Proved"]
    assert re.search(r"[1-9]\d* connections from servers to gateways, 0 directly", done.stderr)
    assert "web -> sidecar -> dc1-g1 -> dc2-g1 -> sidecar -> api-in-dc2" in done.stderr
    assert "api-in-dc1 answers" in done.stderr
    shown = _README.partition("```text\n")[2].partition("```")[0].splitlines()
    assert shown
    assert [line for line in shown if line not in done.stderr] == []
    assert not agents_in(tmp_path)


@pytest.mark.ci
@pytest.mark.timeout(300)
def test_the_demo_fails_if_a_server_dials_directly(tmp_path: Path) -> None:
    done = demo_with_a_direct_dial(tmp_path, "-loopback")
    assert done.returncode == 1
    assert re.search("NOT PROVED.*not isolated", done.stdout), done.stdout
    assert "a connection to dc1-s1" in done.stdout
