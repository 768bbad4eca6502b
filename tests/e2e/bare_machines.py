"""Machines on which the installation guides are typed, and the packages for them.

The machines are namespaces with an /etc, /opt and /var/lib of their own. They lack systemd, sshd and dig.
Small programs stand in for `scp`, `dig` and `systemctl`, which starts what the unit says as the unit's user.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from typed_machines import Machine

from proconsul.testing import peers

ROOT = Path(__file__).parents[2]
BLOCK = re.compile(r"<!-- step: (\w+) -->\n```sh\n(.*?)```", re.DOTALL)
STAND_INS = Path(__file__).with_name("stand_ins")
VOLATILE = shutil.ignore_patterns("__pycache__", "netns")
"""Other tests create and remove files in these directories, which would break a copy."""
SLOW_S = 240.0
OLD, NEW = "0.1.0", "0.2.0"


def steps_of(page: str) -> dict[str, str]:
    text = (ROOT / "docs" / page).read_text(encoding="utf-8")
    steps = dict(BLOCK.findall(text))
    assert len(steps) == text.count("```sh\n"), "every block of the page has a name, and is typed"
    return steps


def _run(argv: list[str], directory: Path) -> None:
    environment = {**os.environ, "PATH": f"/usr/bin:{os.environ['PATH']}"}
    done = subprocess.run(
        argv, cwd=directory, env=environment, capture_output=True, text=True, check=False
    )
    if done.returncode and re.search("Could not find a version|Connection", done.stderr):
        peers.missing(f"the package registry cannot be reached: {done.stderr.strip()[-200:]}")
    assert done.returncode == 0, f"{argv}\n{done.stdout}\n{done.stderr}"


@pytest.fixture(scope="module")
def packages(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with the wheels of two versions, and of all that they need."""
    directory = tmp_path_factory.mktemp("packages")
    checkout = _made(directory / "checkout")
    shutil.copytree(ROOT / "src", checkout / "src", ignore=VOLATILE)
    for name in ("pyproject.toml", "README.md"):
        shutil.copy(ROOT / name, checkout)
    build = steps_of("install.md")["build"]
    _run(["bash", "-ec", build], checkout)
    for path in ("pyproject.toml", "src/proconsul/__init__.py"):
        file = checkout / path
        file.write_text(file.read_text().replace(f'"{OLD}"', f'"{NEW}"'))
    _run(["bash", "-ec", build.splitlines()[-1]], checkout)
    for wheel in (checkout / "dist").iterdir():
        shutil.copy(wheel, directory)
    pip = str(checkout / "build/tools/bin/pip")
    _run(
        [
            pip,
            "download",
            "--dest",
            str(directory),
            f"{directory}/proconsul-{OLD}-py3-none-any.whl[envoy]",
        ],
        directory,
    )
    return directory


@pytest.fixture(scope="module")
def opt(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directory /opt of all machines, so that the slow part is done once."""
    directory = tmp_path_factory.mktemp("opt")
    directory.chmod(0o755)
    return directory


def _made(directory: Path) -> Path:
    directory.mkdir(exist_ok=True)
    return directory


def make_bare(machine: Machine, packages: Path, opt: Path) -> None:
    """Its own /etc, /opt and so on, and no way to the package registry but a directory."""
    root = machine.directory / "root"
    for path in ("etc", "var/lib", "run", "usr/local/bin"):
        (root / path).mkdir(parents=True)
    (root / "run/systemd/system").mkdir(parents=True)
    shutil.copytree("/etc", root / "etc", symlinks=True, ignore=VOLATILE, dirs_exist_ok=True)
    for path in ("etc", "var/lib", "run", "usr/local/bin"):
        machine.types(f"mount --bind {root / path} /{path}")
    machine.types("mkdir -p /etc/systemd/system")
    machine.types(f"mount --bind {opt} /opt")
    machine.types(f"export PATH={STAND_INS}:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
    machine.types(
        f"export PIP_NO_INDEX=1 PIP_FIND_LINKS={packages} STAND_IN_PYTHON={sys.executable}"
    )
    machine.types(f"export STAND_IN_MACHINES={machine.directory.parent}")
    machine.types(f"unset PYTHONPATH VIRTUAL_ENV; umask 022; cp {packages}/proconsul-*.whl .")


def install(machines: list[Machine], packages: Path, opt: Path) -> None:
    """Types step 2 of install.md on bare machines."""
    steps = steps_of("install.md")
    for machine in machines:
        make_bare(machine, packages, opt)
    if not (opt / f"proconsul-{OLD}/bin/proconsul").exists():
        machines[0].types(steps["install"], SLOW_S)
    for machine in machines:
        machine.types(f"VERSION={OLD}")
        assert f"proconsul v{OLD}," in machine.types(steps["prepare"])
