"""The file with the predecessor's services that this machine has neither restored nor removed.

It also marks a machine that may have a row in the record. Without it, an agent reports no empty list.
"""

from __future__ import annotations

import errno
from collections.abc import Sequence
from pathlib import Path

import msgspec

from proconsul.domain.enrolment.declarations import ServiceDeclaration, decode_services
from proconsul.runtime import atomic_file, regular_file

FILE = "missing-services.json"


def read(data_dir: Path) -> tuple[ServiceDeclaration, ...] | None:
    """Returns the declarations, or None without the file. Raises `OSError`, also if they are invalid."""
    path = data_dir / FILE
    try:
        services = decode_services(regular_file.read_text(path))
    except FileNotFoundError:
        return None
    if services is None:
        raise OSError(errno.EINVAL, "The file is damaged: delete it", str(path))
    return services


def write(data_dir: Path, services: Sequence[ServiceDeclaration]) -> None:
    """Replaces the file durably. Raises `OSError`."""
    atomic_file.write(data_dir / FILE, msgspec.json.encode(services).decode())


def reset(data_dir: Path, inherited: Sequence[ServiceDeclaration]) -> None:
    """Replaces the file of an earlier enrolment. Raises `OSError`."""
    if inherited:
        write(data_dir, inherited)
    else:
        (data_dir / FILE).unlink(missing_ok=True)
