"""One client cannot hold up the others: the short form of `make bench NAME=hold`, with a small state."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.nightly, pytest.mark.alone]

ROOT = Path(__file__).parents[2]
COMMAND = ("-m", "bench.hold", "--short", "--alone", "--scale", "0.1", "--tries", "3")
"""Tests may share their machine, so a delay counts only if it occurs three times."""


@pytest.mark.timeout(300)
@pytest.mark.skipif(sys.platform != "linux", reason="uses 127.0.0.0/8")
def test_hostile_requests_cost_no_leadership_and_delay_others_no_longer_than_promised() -> None:
    done = subprocess.run(
        [sys.executable, *COMMAND], cwd=ROOT, capture_output=True, text=True, check=False
    )
    print(f"[measured]\n{done.stdout}")
    assert done.returncode == 0, f"{done.stdout}\n{done.stderr}"
