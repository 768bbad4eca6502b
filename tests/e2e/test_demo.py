"""The demo in a size that CI has no time for."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import peers

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(600), pytest.mark.nightly]
DETOUR = "gateway of dc2 -> gateway of dc1 -> gateway of dc3"


def test_the_larger_demo_of_the_readme_is_proved(tmp_path: Path) -> None:
    peers.namespaces()
    peers.envoy()
    readme = (Path(__file__).parents[2] / "README.md").read_text(encoding="utf-8")
    (options,) = re.findall(r'make demo ARGS="(.*?)"', readme)
    argv = [sys.executable, "-m", "proconsul", "dev", "-once", f"-dir={tmp_path}", *options.split()]
    done = subprocess.run(argv, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "Proved" in done.stdout
    assert "is cut" in done.stdout
    assert DETOUR in done.stdout


def test_without_namespaces_a_spoke_shows_the_detour() -> None:
    peers.envoy()
    argv = [sys.executable, "-m", "proconsul", "dev", "-once", "-loopback", "-datacenters=3"]
    done = subprocess.run(argv, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert DETOUR in done.stdout
