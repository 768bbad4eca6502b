"""The file with the predecessor's services that this machine has neither restored nor removed.

It also marks a machine that may have a row in the record. Without it, an agent reports no empty list.
"""

from collections.abc import Sequence
from pathlib import Path

import msgspec

from proconsul.domain.enrolment.declarations import ServiceDeclaration, decode_services
from proconsul.runtime.file_format import FileFormat

FILE = "missing-services.json"


def _decode(content: bytes) -> tuple[ServiceDeclaration, ...]:
    services = decode_services(content.decode())
    if services is None:
        raise ValueError("the file is damaged: delete it")
    return services


_FORMAT = FileFormat(_decode, has_header=False)


def read(data_dir: Path) -> tuple[ServiceDeclaration, ...] | None:
    """Returns the declarations, or None without the file. Raises `OSError`, also if they are invalid."""
    return _FORMAT.read(data_dir / FILE)


def write(data_dir: Path, services: Sequence[ServiceDeclaration]) -> None:
    """Replaces the file durably. Raises `OSError`."""
    _FORMAT.write(data_dir / FILE, msgspec.json.encode(services))


def reset(data_dir: Path, inherited: Sequence[ServiceDeclaration]) -> None:
    """Replaces the file of an earlier enrolment. Raises `OSError`."""
    if inherited:
        write(data_dir, inherited)
    else:
        _FORMAT.delete(data_dir / FILE)
