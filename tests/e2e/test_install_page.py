"""docs/install.md and docs/federation.md, word for word: from bare machines to three servers, an upgrade, and
back; then a second datacenter behind gateways.

The machines are namespaces with an /etc, /opt and /var/lib of their own. They lack systemd and sshd: small
programs stand in for `systemctl`, which starts what the unit says as the unit's user, and for `scp`.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from typed_machines import Machine, only_gateways, some_machines, until_seen

from proconsul.testing import peers

# Not marked `netns`: without the package registry it may be skipped in CI, too
pytestmark = [pytest.mark.peer, pytest.mark.timeout(800)]

ROOT = Path(__file__).parents[2]
BLOCK = re.compile(r"<!-- step: (\w+) -->\n```sh\n(.*?)```", re.DOTALL)
MORE_SERVERS = re.compile(r" -server [st][23]=\S+|(?<=\b1) 2 3\b| s2 s3\b| t2:dc2 t3:dc2")
"""What the pages say of the second and third server of each datacenter."""
STAND_INS = Path(__file__).with_name("stand_ins")
VOLATILE = shutil.ignore_patterns("__pycache__", "netns")
"""Other tests create and remove files in these directories, which would break a copy."""
SLOW_S = 240.0
OLD, NEW = "0.1.0", "0.2.0"


def _steps(page: str) -> dict[str, str]:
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
    build = _steps("install.md")["build"]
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


def _make_bare(machine: Machine, packages: Path, opt: Path) -> None:
    """Its own /etc, /opt and so on, and no way to the package registry but a directory."""
    root = machine.directory / "root"
    for path in ("etc", "var/lib", "run", "usr/local/bin"):
        (root / path).mkdir(parents=True)
    shutil.copytree("/etc", root / "etc", symlinks=True, ignore=VOLATILE, dirs_exist_ok=True)
    for path in ("etc", "var/lib", "run", "usr/local/bin"):
        machine.types(f"mount --bind {root / path} /{path}")
    machine.types(f"mount --bind {opt} /opt")
    machine.types(f"export PATH={STAND_INS}:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
    machine.types(
        f"export PIP_NO_INDEX=1 PIP_FIND_LINKS={packages} STAND_IN_PYTHON={sys.executable}"
    )
    machine.types(f"export STAND_IN_MACHINES={machine.directory.parent}")
    machine.types(f"unset PYTHONPATH VIRTUAL_ENV; umask 022; cp {packages}/proconsul-*.whl .")


def test_three_servers_are_installed_upgraded_and_taken_back(
    tmp_path: Path, packages: Path, opt: Path
) -> None:
    peers.namespaces()
    steps = _steps("install.md")
    with some_machines(tmp_path, range(1, 5)) as machines:
        first, second, _, web1 = machines
        for machine in machines:
            _make_bare(machine, packages, opt)
        first.types(steps["install"], SLOW_S)
        for machine in machines:
            machine.types(f"VERSION={OLD}")
            assert f"proconsul v{OLD}," in machine.types(steps["prepare"])
        assert "ruff" not in first.types("/opt/proconsul/bin/pip list")
        first.types(steps["setup"])
        for machine in machines[:3]:
            assert "Configuration is valid!" in machine.types(steps["start"])
        first.types(steps["tokens"], SLOW_S)
        until_seen(first, steps["look"], r"( alive .*){3}( true .*){3}hello$")
        first.types(steps["client"])
        web1.types(steps["start"])
        until_seen(first, "proconsul catalog nodes", r"\bweb1\b")
        first.types(steps["renew"])
        second.types(steps["reload"])
        until_seen(
            second, "cat /run/proconsul.log", r"(?s)certificate in use: .*certificate in use: "
        )
        _upgrade(machines[:3], steps)


def _upgrade(machines: list[Machine], steps: dict[str, str]) -> None:
    first = machines[0]
    first.types(steps["upgrade"], SLOW_S)
    listed = first.types(steps["backup"])
    leader = re.search(r"^s(\d) .* leader ", listed, re.MULTILINE)
    assert leader
    in_order = sorted(machines, key=lambda machine: machine.number == int(leader[1]))
    for step, version in (("switch", NEW), ("back", OLD)):
        for done, machine in enumerate(in_order, 1):
            # The link is in /opt, which the machines share here
            machine.types(f"VERSION={NEW}; {steps[step]}", SLOW_S)
            first.types(steps["healthy"], SLOW_S)
            until_seen(first, "proconsul members -detailed", rf"(proconsul={version}.*){{{done}}}")
    first.types(steps["refetch"], SLOW_S)
    first.types(steps["healthy"], SLOW_S)
    until_seen(first, "proconsul kv get -stale greeting", "hello")


def test_a_second_datacenter_joins_through_gateways(
    tmp_path: Path, packages: Path, opt: Path
) -> None:
    """Of the three servers in each datacenter only the first is started."""
    peers.namespaces()
    installing, steps = (
        {name: MORE_SERVERS.sub("", text) for name, text in _steps(page).items()}
        for page in ("install.md", "federation.md")
    )
    with some_machines(tmp_path, (1, 5, 6, 9), only_gateways((1, 5), (6, 9))) as machines:
        s1, gw1, t1, gw2 = machines
        for machine in machines:
            _make_bare(machine, packages, opt)
        s1.types(installing["install"], SLOW_S)
        s1.types(steps["envoy"], SLOW_S)
        for machine in machines:
            machine.types(f"VERSION={OLD}")
            machine.types(installing["prepare"])
        for step in ("setup", "start", "tokens"):
            s1.types(installing[step], SLOW_S)
        for step in ("files", "tokens", "settings", "gateways", "copy", "restart"):
            s1.types(steps[step], SLOW_S)
        s1.types(installing["healthy"])
        gw1.types(steps["gateway"])
        s1.types(steps["second"])
        t1.types(installing["start"])
        until_seen(s1, "proconsul members -wan", r"\bt1\.dc2 .*alive")
        gw2.types(steps["gateway"])
        t1.types(f"export CONSUL_HTTP_TOKEN={s1.types('echo $CONSUL_HTTP_TOKEN')}")
        both_alive = r"s1\.dc1 .*alive.*t1\.dc2 .*alive.*\bgw2\b"
        for machine in (s1, t1):
            until_seen(machine, steps["look"], both_alive)
            until_seen(machine, "proconsul federation status && echo whole", "whole")
