"""Plants faults in the product, to show that the checks of the demo and of histories can fail."""

from __future__ import annotations

import os
import subprocess
import sys
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any
from unittest import mock

from proconsul.domain.branch_config import entries
from proconsul.domain.mesh.config_entries.shared_keys import SharedKeysConfigEntry
from proconsul.federation.shared_keys import obstacles
from proconsul.gitops import ownership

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


# Release 0.3.0 had the following faults. Each is planted in this process, and so in all simulated machines.


def export_outlives_apply() -> AbstractContextManager[object]:
    """An entry that is changed back to its exported version looks untouched, so `apply` overwrites it."""
    return mock.patch.object(ownership, "_pending_claims", lambda manifest, *_: manifest.exported)


def disconnect_misses_branches() -> AbstractContextManager[object]:
    """A branch's copy of the entry `mesh` lacks the requests of `intention disconnect`."""
    return mock.patch.object(entries, "disconnects_for_branch", return_value={})


def former_primary_gets_no_copy() -> AbstractContextManager[object]:
    """A former primary that the entry does not include accepts writes to the shared keys."""
    return mock.patch.object(SharedKeysConfigEntry, "omitted", return_value=None)


def edit_freezes_copies() -> AbstractContextManager[object]:
    """A site takes the keys that it has copied under another prefix for its own."""
    original = obstacles._descended

    def with_same_prefix(share: Any, provenance: Any) -> Any:
        return original(share, [row for row in provenance if row.prefix == share.prefix])

    return mock.patch.object(obstacles, "_descended", with_same_prefix)
