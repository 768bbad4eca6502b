"""The source of the build from which upgrades are tested."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

PREVIOUS = "0e5ec51f"
BEFORE_SOCKETS = "7d10df9c"
"""The last build whose `setup` and `services add` connected Envoys by TCP."""
BEFORE_PORTABLE_PACKAGES = "ffeeb85d"
"""A late build whose package fits only one version of Python."""


def extract_previous(directory: Path, part: str = "src", commit: str = PREVIOUS) -> Path:
    """Writes a part of it into the directory, and returns that. Skips the test in a shallow checkout."""
    try:
        archive = subprocess.check_output(
            ["git", "archive", commit, part], cwd=Path(__file__).parents[2]
        )
    except (OSError, subprocess.CalledProcessError):
        pytest.skip(f"this checkout lacks the commit {commit}: run git fetch --unshallow")
    subprocess.run(["tar", "x"], input=archive, cwd=directory, check=True)
    return directory / part
