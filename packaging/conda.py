"""Locks and downloads the runtime's packages. Only this script needs py-rattler (tools.lock).

Usage: python conda.py lock | python conda.py fetch PLATFORM DIRECTORY

The lock names a channel, and rattler knows its address. CONDA_CHANNEL_ALIAS selects a mirror, as with conda.
"""

import asyncio
import os
import sys
import time
from pathlib import Path

import rattler
from rattler.package_streaming import download_and_extract
from runtime import LOCK, PACKAGES, PLATFORMS, read_lock, write_lock
from wheels import GLIBC_MINOR, PYTHON

CHANNEL = "conda-forge"


def channel(name: str) -> rattler.Channel:
    alias = os.environ.get("CONDA_CHANNEL_ALIAS")
    return rattler.Channel(name, rattler.ChannelConfig(f"{alias.rstrip('/')}/") if alias else None)


async def lock() -> None:
    """Writes the newest builds. Unlike a library, the runtime has no reason to stay behind."""
    system = [
        rattler.GenericVirtualPackage(
            rattler.PackageName(name), rattler.Version(version), rattler.BuildString("0")
        )
        for name, version in {"__glibc": f"2.{GLIBC_MINOR}", "__unix": "0"}.items()
    ]
    lines: list[str] = []
    for platform in PLATFORMS.values():
        records = await rattler.solve(
            [channel(CHANNEL)],
            [f"python {PYTHON}.* *_cp{PYTHON.replace('.', '')}"],  # not the free-threaded build
            platforms=[platform, "noarch"],
            virtual_packages=system,
        )
        by_name = {record.name.normalized: record for record in records}
        for name in sorted(PACKAGES):
            record = by_name[name]
            lines += [
                f"\n[{platform}.{name}]",
                f'version = "{record.version}"',
                f'file = "{record.subdir}/{record.file_name}"',
                f'sha256 = "{record.sha256.hex()}"',
            ]
    write_lock(CHANNEL, "\n".join(lines) + "\n", time.strftime("%Y%m%d%H%M", time.gmtime()))


async def fetch(platform: str, directory: Path) -> None:
    """Unpacks each locked package into a directory of its name."""
    locked = read_lock()
    base = channel(locked["channel"]).base_url.rstrip("/")
    client = rattler.Client.default_client()
    for name, package in locked[platform].items():
        url = f"{base}/{package['file']}"
        try:
            sha256, _ = await download_and_extract(client, url, directory / name)
        except Exception as error:  # noqa: BLE001 - rattler's errors have no common base
            sys.exit(f"dist: cannot download {url}: {error}. CONDA_CHANNEL_ALIAS selects a mirror")
        if sha256.hex() != package["sha256"]:
            sys.exit(f"dist: {url} does not have the hash that {LOCK.name} names")


if __name__ == "__main__":
    asyncio.run(lock() if sys.argv[1] == "lock" else fetch(sys.argv[2], Path(sys.argv[3])))
