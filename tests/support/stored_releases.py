"""The files that earlier code has written, as `scripts/release_fixture.py` has packed them."""

import json
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

FIXTURES = Path(__file__).parents[1] / "golden/releases"
NAMES = sorted(path.name.removesuffix(".tar.xz") for path in FIXTURES.glob("*.tar.xz"))
RELEASES = [name for name in NAMES if name[0].isdigit()]
SITES = sorted(f"sites/{path.name.removesuffix('.tar.xz')}" for path in FIXTURES.glob("sites/*.xz"))
"""These have one folder for each disk that `tests/support/release_sites` saves."""
NEEDS_STEP = "before-membership"
"""It has the managed CA but no membership record, and only 0.2.0 can make one."""


def unpack(name: str, directory: Path) -> Path:
    """Writes a fixture into the directory, and returns that."""
    with tarfile.open(FIXTURES / f"{name}.tar.xz") as archive:
        archive.extraction_filter = lambda member, _path: member  # The archive is our own.
        archive.extractall(directory)
    return directory


def management_token(directory: Path) -> str:
    path = directory / "config/tokens/management"
    if path.exists():
        return path.read_text().strip()
    return str(json.loads((directory / "config/local.json").read_text())["acl"]["tokens"]["master"])


def old_responses(directory: Path, source: str) -> dict[str, Any]:
    """Returns what the old server has responded, by path. `source` is `data` or `backup.snap`."""
    return dict(json.loads((directory / "responses.json").read_text())[source])


def lost(old: Any, new: Any, place: str = "") -> Iterator[str]:
    """Describes each value of an old response that the new one lacks. New fields are no loss."""
    if isinstance(old, dict) and isinstance(new, dict):
        for key, value in old.items():
            yield from lost(value, new.get(key), f"{place}.{key}")
    elif isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        for position, rows in enumerate(zip(old, new, strict=True)):
            yield from lost(*rows, f"{place}[{position}]")
    elif old != new and (old or new):
        yield f"{place}: {old!r} became {new!r}"
