"""Finds the other programs of a world. If one is missing, the test is skipped.

It fails instead if `PROCONSUL_REQUIRE_PEERS` is set.
"""

import os
import shutil
from pathlib import Path
from typing import NoReturn

import pytest

from proconsul.mesh.envoy_process.bootstrap import find_envoy
from proconsul.util.errors import ProconsulError

_CONSUL = Path(".peers/root/usr/bin/consul")


def consul() -> str:
    """Returns the path of Consul 1.8.7: `PROCONSUL_CONSUL_BIN`, or the file of scripts/get-consul."""
    given = os.environ.get("PROCONSUL_CONSUL_BIN", "")
    candidates = [Path(given)] if given else locations(_CONSUL)
    for path in candidates:
        if os.access(path, os.X_OK):
            return str(path)
    return missing(
        f"no Consul at {candidates[0]}: run scripts/get-consul, or set PROCONSUL_CONSUL_BIN"
    )


def current_consul() -> str:
    """Returns the path of a Consul of today, such as 2.0.4, from `PROCONSUL_CURRENT_CONSUL_BIN`."""
    path = shutil.which(os.environ.get("PROCONSUL_CURRENT_CONSUL_BIN", ""))
    if path is None:
        missing("no current Consul: set PROCONSUL_CURRENT_CONSUL_BIN to its path")
    return str(Path(path).absolute())


def envoy() -> str:
    """Returns the path of Envoy: `PROCONSUL_ENVOY_BIN`, or the wheel's."""
    try:
        return find_envoy(os.environ.get("PROCONSUL_ENVOY_BIN", ""))
    except ProconsulError as error:
        return missing(str(error))


def locations(path: Path) -> list[Path]:
    """Returns the places where a path of this project may be: the current directory and its parents."""
    return [parent / path for parent in (Path.cwd(), *Path.cwd().parents)]


def missing(reason: str) -> NoReturn:
    """Skips the test, or fails it if the programs are required."""
    if os.environ.get("PROCONSUL_REQUIRE_PEERS"):
        pytest.fail(reason)
    pytest.skip(reason)
