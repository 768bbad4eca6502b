"""An agent's own copy of the membership record, which it needs before Raft has a leader (ADR 38).

A client has only the rows about its servers. Both functions block.
"""

from __future__ import annotations

import logging
from pathlib import Path

import msgspec

from proconsul.domain.errors import DomainError
from proconsul.domain.federation.membership import Membership
from proconsul.runtime import atomic_file, regular_file

log = logging.getLogger("proconsul.federation")

NAME = "membership.json"


def read(data_dir: Path) -> Membership:
    """Returns the saved copy. It is empty if the file is missing or damaged, and Raft then supplies it."""
    try:
        rows = msgspec.json.decode(regular_file.read(data_dir / NAME), type=dict[str, msgspec.Raw])
        return Membership.decode({key: bytes(row).decode() for key, row in rows.items()})
    except FileNotFoundError:
        return Membership()
    except (OSError, ValueError, msgspec.DecodeError, DomainError) as error:
        log.error("ignoring %s, which cannot be read: %s", data_dir / NAME, error)
        return Membership()


def write(data_dir: Path, membership: Membership) -> None:
    """Replaces the file atomically and durably. Raises `OSError`."""
    rows = {key: msgspec.Raw(row) for key, row in membership.encode().items()}
    atomic_file.write(data_dir / NAME, msgspec.json.encode(rows).decode())
