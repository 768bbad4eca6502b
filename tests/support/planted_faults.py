"""Runs the demo with a fault in its agents, to show that its checks can fail."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

_DIAL_DIRECTLY = """
import json, pathlib, socket, sys

if sys.orig_argv[-1].endswith("dc2-s1/agent.json"):
    other = pathlib.Path(sys.orig_argv[-1].replace("dc2-s1", "dc1-s1"))
    with socket.socket() as direct:
        direct.settimeout(0.1)
        direct.connect_ex((json.loads(other.read_text())["advertise_addr_wan"], 8300))
"""


def demo_with_a_direct_dial(directory: Path, network: str) -> subprocess.CompletedProcess[str]:
    """The server of dc2 dials that of dc1 once, at its start. `network` is `-loopback` or `-netns`."""
    (directory / "sitecustomize.py").write_text(_DIAL_DIRECTLY)
    argv = [sys.executable, "-m", "proconsul", "dev", "-once", network, "-dir", str(directory)]
    environment = {**os.environ, "PYTHONPATH": str(directory)}
    return subprocess.run(argv, env=environment, capture_output=True, text=True, check=False)
