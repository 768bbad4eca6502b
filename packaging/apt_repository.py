"""Adds packages to a signed, flat apt repository: one directory, which any web server can serve.

Earlier versions stay in it, so that a machine can go back. The index is written last.
"""

import shutil
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

from wheels import run, write

_TOOLS = {"apt-ftparchive": "apt-utils", "gpg": "gpg"}


def check_signing(key: str) -> None:
    """Exits unless `publish` has its tools and the key, so that no build is wasted."""
    if missing := [package for tool, package in _TOOLS.items() if not shutil.which(tool)]:
        sys.exit(f"dist: install {' and '.join(missing)} to write an apt repository")
    listing = ["gpg", "--list-secret-keys", "--", key]
    if subprocess.run(listing, capture_output=True, check=False).returncode:
        sys.exit(
            f"dist: gpg has no secret key for {key!r}. `gpg --list-secret-keys` shows its keys"
        )


def publish(packages: Iterable[Path], directory: Path, key: str, work: Path) -> None:
    """Prepares and signs everything in `work`. So if that fails, the repository stays as it was."""
    work.mkdir()
    added = {package.name: package for package in packages}
    earlier = {package.name: package.resolve() for package in directory.glob("*.deb")}
    for name, package in (earlier | added).items():
        (work / name).symlink_to(package)
    write(work / "Packages", run("apt-ftparchive", "packages", ".", directory=work))
    origin = "-oAPT::FTPArchive::Release::Origin=proconsul"
    write(work / "Release", run("apt-ftparchive", origin, "release", ".", directory=work))
    signing = ["--local-user", key, "--digest-algo=SHA512", "--output=InRelease"]
    run("gpg", *signing, "--clearsign", "Release", directory=work)
    write(work / "proconsul.asc", run("gpg", "--armor", "--export", "--", key))

    directory.mkdir(parents=True, exist_ok=True)
    for name in (*added, "proconsul.asc", "Packages", "InRelease"):
        partial = shutil.copyfile(work / name, directory / f".{name}")
        partial.replace(directory / name)
    for name in sorted(added.keys() & earlier.keys()):
        print(f"dist: replaced {name}. Machines that have this version do not upgrade to it")
    print(directory / "InRelease")
