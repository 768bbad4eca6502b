"""The source of the release from which upgrades are tested, and of a possible next one."""

import shutil
import subprocess
from pathlib import Path

import pytest

from proconsul.compat.capabilities import Capability
from proconsul.compat.releases import proconsul_release

PREVIOUS = "42035b094"
"""Release 0.5.0."""
OUTDATED = "ebf0695aa"
"""Release 0.2.0, whose data stay readable."""
TOO_OLD_COMMIT = "fc58f76ca"
"""Release 0.4.0, whose sites get a finding."""
TOO_OLD = proconsul_release(Capability(0x38E8FC7BFFFFFF))
"""What release 0.3.0 announces. It can neither replicate by changes nor sign people in."""


def extract_previous(directory: Path, part: str = "src", commit: str = PREVIOUS) -> Path:
    """Writes a part of it into the directory, and returns that. Skips the test in a shallow checkout."""
    try:
        archive = subprocess.check_output(
            ["git", "archive", commit, part], cwd=Path(__file__).parents[2]
        )
    except OSError, subprocess.CalledProcessError:
        pytest.skip(f"this checkout lacks the commit {commit}: run git fetch --unshallow")
    subprocess.run(["tar", "x"], input=archive, cwd=directory, check=True)
    return directory / part


def write_following(directory: Path) -> Path:
    """Returns the source of this build with a new field `Steward` in services, links and intentions."""
    package = shutil.copytree(
        Path(__file__).parents[2] / "src/proconsul", directory / "src/proconsul"
    )
    bit = (~Capability.NONE).value.bit_length()
    field = "steward: Annotated[Later[str], Capability.SERVICE_STEWARD] = UNSET"
    for file, before, line in (
        ("compat/capabilities.py", "@property", f"SERVICE_STEWARD = 1 << {bit}"),
        ("domain/catalog/types.py", "enable_tag_override:", field),
        ("domain/mesh/config_entries/terminating_gateway.py", "disable_auto_host_rewrite:", field),
        ("domain/mesh/config_entries/service_intentions.py", "sameness_group:", field),
    ):
        path = package / file
        path.write_text(path.read_text().replace(before, f"{line}\n    {before}", 1))
    return package.parent
