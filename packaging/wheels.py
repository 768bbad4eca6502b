"""Builds our wheel, and unpacks the locked wheels for any architecture."""

import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterable
from importlib.util import find_spec
from pathlib import Path
from zipfile import ZipFile

ROOT = Path(__file__).resolve().parents[1]
PYTHON = "3.15"
OMITTED_EXTRAS = {"dev", "docs", "testing", "envoy"}
GLIBC_MINOR = 34
"""No wheel may need a later glibc than 2.34 (PEP 600)."""
_PIP_OPTIONS = ("--quiet", "--disable-pip-version-check", "--no-input", "--no-deps")


def run(*command: str | Path, directory: Path | None = None) -> str:
    """Returns the output of a command, or exits if it fails."""
    done = subprocess.run(command, cwd=directory, stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode:
        sys.exit(f"{done.stdout}dist: this failed: {' '.join(map(str, command))}")
    return done.stdout


def write(path: Path, text: str, mode: int = 0o644) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text, encoding="utf-8")
    path.chmod(mode)


def locked(requirements: Iterable[str]) -> dict[str, str]:
    """Returns the lock file's entries by name, for the requirements and their dependencies (`# via`)."""
    lock = (ROOT / "requirements.lock").read_text(encoding="utf-8")
    pattern = r"(?m)^(?P<pin>(?P<name>[\w.-]+)==.*\n(?: +--hash.*\n)+)(?P<via>(?: +#.*\n)*)"
    entries = {entry["name"]: entry for entry in re.finditer(pattern, lock)}
    names: set[str] = set()
    added = {re.split(r"[^\w.-]", text)[0].lower().replace("_", "-") for text in requirements}
    if missing := added - entries.keys():
        sys.exit(f"dist: requirements.lock lacks {', '.join(sorted(missing))}: run make lock")
    while added:
        names |= added
        added = {name for name in entries.keys() - names if added & {*entries[name]["via"].split()}}
    return {name: entries[name]["pin"] for name in sorted(names)}


def runtime_requirements() -> dict[str, str]:
    """Returns the lock file's entries for all that an agent may import."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    extras = project["optional-dependencies"]
    optional = [text for name in extras.keys() - OMITTED_EXTRAS for text in extras[name]]
    return locked([*project["dependencies"], *optional])


def install_tools(work: Path) -> Path:
    """Returns the interpreter of a new environment that has the build backend and tools.lock."""
    if not find_spec("pip"):
        sys.exit(f"dist: {sys.executable} has no pip. On Debian, install python3-pip")
    run(sys.executable, "-m", "venv", "--without-pip", work / "tools")
    write(work / "tools.txt", "".join(locked(["setuptools"]).values()))
    files = ["-r", work / "tools.txt", "-r", ROOT / "packaging/tools.lock"]
    _pip(python := work / "tools/bin/python", "install", "--require-hashes", "--no-compile", *files)
    return python


def _pip(python: Path, command: str, *arguments: str | Path) -> None:
    run(sys.executable, "-m", "pip", "--python", python, command, *_PIP_OPTIONS, *arguments)


def build_wheel(tools: Path, work: Path, output: Path) -> Path:
    # In the checkout, setuptools would also pack deleted modules that an earlier build has left.
    ignore = shutil.ignore_patterns("__pycache__", "*.egg-info")
    shutil.copytree(ROOT / "src", work / "source/src", ignore=ignore)
    for name in ("pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, work / "source")
    options = ["--no-build-isolation", "--ignore-requires-python"]
    _pip(tools, "wheel", *options, "-w", output, work / "source")
    return next(output.glob("*.whl"))


def unpack_locked(pins: dict[str, str], machine: str, target: Path) -> None:
    """Unpacks wheels for a machine such as "aarch64"."""
    tags = ["manylinux2014", *(f"manylinux_2_{minor}" for minor in range(17, GLIBC_MINOR + 1))]
    options = [f"--platform={tag}_{machine}" for tag in reversed(tags)]
    options += [*_PIP_OPTIONS, "--require-hashes", "--only-binary=:all:"]
    with tempfile.TemporaryDirectory() as directory:
        write(file := Path(directory, "requirements.txt"), "".join(pins.values()))
        download = ["download", f"--python-version={PYTHON}", f"--dest={directory}"]
        run(sys.executable, "-m", "pip", *download, *options, "-r", file)
        for wheel in sorted(Path(directory).glob("*.whl")):
            unpack(wheel, target)


def unpack(wheel: Path, target: Path) -> None:
    """Adds a wheel's files except its scripts."""
    with ZipFile(wheel) as archive:
        names = [name for name in archive.namelist() if ".data/scripts/" not in name]
        archive.extractall(target, names)
