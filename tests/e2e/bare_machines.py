"""Machines on which the installation guides are typed, and the packages for them.

Each machine is a container that boots systemd from a minimal Debian, and reaches no registry. Small
programs stand in for `scp` and `dig`.
"""

import fcntl
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from proconsul import VERSION
from tests.e2e.typed_machines import Machine, until_seen
from tests.support import peers
from tests.support.previous_build import extract_previous

ROOT = Path(__file__).parents[2]
BLOCK = re.compile(r"<!-- step: (\w+) -->\n```sh\n(.*?)```", re.DOTALL)
IN_ROOT = Path(__file__).with_name("in-root")
STAND_INS = Path(__file__).with_name("stand_ins")
SLOW_S = 240.0
OLD = VERSION
NEW = "99.0.0"
_LOG_TO_FILES = r"""
for directory in /run/systemd/system/proconsul{,-gateway,-edge}.service.d; do
  mkdir -p $directory && printf '[Service]\nStandardOutput=append:/run/%%N.log\n' > $directory/log.conf
done"""


def steps_of(page: str) -> dict[str, str]:
    text = (ROOT / "docs" / page).read_text(encoding="utf-8")
    steps = dict(BLOCK.findall(text))
    assert len(steps) == text.count("```sh\n"), "every block of the page has a name, and is typed"
    return steps


def package_steps() -> dict[str, str]:
    """Returns the steps that install, upgrade, downgrade and remove the packages."""
    pages = ("tutorials/third-month.md", "how-to/upgrading.md", "tutorials/install.md")
    return {name: step for page in pages for name, step in steps_of(page).items()}


def run(*argv: str | Path) -> str:
    done = subprocess.run(
        argv, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
    )
    if done.returncode and re.search("NewConnectionError|dist: cannot download", done.stderr):
        peers.missing(f"the package registry cannot be reached: {done.stderr.strip()[-200:]}")
    assert done.returncode == 0, f"{argv}\n{done.stdout}\n{done.stderr}"
    return done.stdout


def add_layer(state: Path, script: str, *volumes: str, root: Path | None = None) -> None:
    """Runs a script in the Debian root, without a network. Its changes are in `state / "upper"`."""
    root = root or peers.debian_root()
    run("unshare", "--net", IN_ROOT, state, root, *volumes, "--", "sh", "-ec", script)


def build(dist: Path, options: str, *variables: str, python: str = sys.executable) -> None:
    """Runs the tutorial's build command, with options of packaging/build.py and variables of make."""
    command = steps_of("tutorials/install.md")["build"].split()
    run(
        *command, "-C", ROOT, f"DIST={dist}", f"DIST_ARGS={options}", f"PYTHON={python}", *variables
    )


@pytest.fixture(scope="session")
def packages(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with `dist`, a later version in `new`, and the layer `installed`.

    All workers share it. `PROCONSUL_PACKAGES` names one that is kept between runs.
    """
    peers.namespaces()
    peers.debian_root()
    base = tmp_path_factory.getbasetemp()
    shared = base.parent if "PYTEST_XDIST_WORKER" in os.environ else base
    return packages_in(shared)


def packages_in(parent: Path) -> Path:
    """Builds the directory of the fixture `packages` unless it exists, and returns it."""
    directory = Path(os.environ.get("PROCONSUL_PACKAGES", parent / "packages"))
    directory.mkdir(exist_ok=True)
    with (directory / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (directory / "done").exists():
            steps = steps_of("tutorials/install.md")
            dist = directory / "dist"
            build(dist, "--formats deb --bytecode")
            _repack_as_new(directory)
            script = f"cd /mnt\n{steps['install']}"
            add_layer(directory / "installed", script, f"{dist}:/mnt/dist:ro")
            (directory / "done").touch()
    return directory


def previous_packages(packages: Path) -> Path:
    """Returns the packages of the oldest supported release, which its own script builds."""
    if not (dist := packages / "previous").exists():
        with tempfile.TemporaryDirectory() as directory:
            source = extract_previous(Path(directory), ".")
            run(sys.executable, source / "packaging/build.py", dist, "--formats=deb", "--bytecode")
    return dist


def install_oldest(directory: Path, packages: Path) -> Path:
    """Returns a layer that has that release, and the Python that it needs from the machine."""
    volumes = [
        f"{previous_packages(packages)}:/mnt:ro",
        f"{packages}/installed/upper/usr/lib/proconsul/runtime:/srv:ro",
    ]
    script = """
        rm -rf /opt/python3.15 && cp -a /srv /opt/python3.15
        ln -sf /opt/python3.15/bin/python3.15 /usr/local/bin
        apt-get install -y /mnt/proconsul_*.deb /mnt/proconsul-envoy_*.deb"""
    add_layer(directory, script, *volumes)
    return directory / "upper"


def repack_with_broken_runtime(packages: Path, directory: Path) -> None:
    """Writes the packages of `new` into the directory, with a damaged OpenSSL."""
    directory.mkdir()
    run("cp", "-al", packages / "tree", tree := packages / f"broken-{os.getpid()}")
    (tree / "usr/lib/proconsul/runtime/lib/libssl.so.3").unlink()
    (tree / "usr/lib/proconsul/runtime/lib/libssl.so.3").write_text("damaged")
    run("dpkg-deb", "-Znone", "--build", tree, directory)
    shutil.rmtree(tree)
    shutil.copy(*packages.glob("new/proconsul-envoy_*.deb"), directory)


def _repack_as_new(directory: Path) -> None:
    tree = directory / "tree"
    shutil.rmtree(tree, ignore_errors=True)
    run("dpkg-deb", "--raw-extract", *directory.glob("dist/proconsul_*.deb"), tree)
    for path in (tree / "DEBIAN/control", *tree.glob("**/site-packages/proconsul/__init__.py")):
        text = re.sub(r'(?m)^(Version: |VERSION = ")[^-"]+', rf"\g<1>{NEW}", path.read_text())
        path.write_text(text)
    (directory / "new").mkdir(exist_ok=True)
    run("dpkg-deb", "-Znone", "--build", tree, directory / "new")
    for envoy in directory.glob("dist/proconsul-envoy_*.deb"):
        shutil.copy(envoy, directory / "new")


def boot(machines: list[Machine], packages: Path, *layers: Path, root: Path | None = None) -> None:
    """Boots Debian with further layers, and moves each machine's shell into it."""
    lower = ":".join(map(str, (*layers, root or peers.debian_root())))
    for machine in machines:
        state = machine.directory / "root"
        volumes = [
            *(f"{state}/{name}:/{name}" for name in ("etc", "run")),
            *(f"{packages}/{name}:/root/{name}:ro" for name in ("dist", "new")),
            f"{STAND_INS}:/usr/local/sbin:ro",
            f"{machine.directory.parent}:/mnt/machines",
        ]
        command = [str(IN_ROOT), f"{state}/overlay", lower, *volumes, "--", "/lib/systemd/systemd"]
        # On a busy disk, dpkg needs minutes.
        machine.types("mkdir -p root/overlay && mount -t tmpfs none root/overlay")
        machine.types(
            f"power_on() {{ setsid -f {shlex.join(command)} < /dev/null > boot.log 2>&1; }}"
        )
        machine.types("power_on")
    for machine in machines:
        _log_in(machine)


def _log_in(machine: Machine) -> None:
    """Returns when the boot has finished."""
    until_seen(machine, "test -S root/run/systemd/private && echo booted", "booted")
    shell = "env -i -C /root HOME=/root PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin bash"
    machine.types(f"nsenter -m -p -u -i -t $(cat root/overlay/pid) {shell}")
    # apt would consume the commands that follow it.
    machine.types('apt-get() { command apt-get "$@" < /dev/null; }')
    machine.types(f"set -m; umask 022; systemctl is-system-running --wait; {_LOG_TO_FILES}", SLOW_S)


def power_off(machine: Machine, *, is_clean: bool = False) -> None:
    """Ends the container, and leaves the machine's shell outside of it."""
    machine.types("export -p > /root/session; echo hostname $(hostname) >> /root/session; exit 0")
    machine.types(f"pid=$(cat root/overlay/pid); kill -{'RTMIN+4' if is_clean else 'KILL'} $pid")
    until_seen(machine, "test -e /proc/$pid || echo off", "off", SLOW_S)
    machine.tries("ip link delete proconsul0")  # the namespace outlives the container
    machine.types("find root/run ! -type d ! -name '*.log' ! -name log.conf -delete")
    machine.types("find root/run -mindepth 1 -type d -empty -delete")


def power_on(*machines: Machine) -> None:
    """Boots machines again. Their shells get their exported variables back."""
    for machine in machines:
        machine.types("power_on")
    for machine in machines:
        _log_in(machine)
        machine.types(". /root/session")


def reboot(*machines: Machine, is_clean: bool = True) -> None:
    """All machines are off before the first one starts."""
    for machine in machines:
        power_off(machine, is_clean=is_clean)
    power_on(*machines)


def install(machines: list[Machine], packages: Path) -> None:
    """Boots machines on which step 2 of tutorials/install.md is done."""
    boot(machines, packages, packages / "installed/upper")
