"""The two files of ADR 56 in the data directory: the last run, and the fence. All functions block."""

from __future__ import annotations

import secrets
from pathlib import Path

import msgspec
from msgspec.structs import replace

from proconsul.domain.base import GoStruct, prepared
from proconsul.domain.operator.copies import AgentAddress, IdentityClaim
from proconsul.runtime import atomic_file, regular_file

LAST_RUN_FILE = "last-run.json"
FENCE_FILE = "fenced"
RUNBOOK = "docs/how-to/runbooks/copied-machine.md"
FORMER_MAX = 3


class LastRun(GoStruct, frozen=True):
    """What a copy of this disk needs to find the original, and to prove that it is a copy."""

    secret: str
    node: str
    node_id: str
    """The name and the ID are those for which the secret was made."""
    address: AgentAddress
    former: tuple[AgentAddress, ...] = ()
    """The agent's earlier addresses, the latest first."""
    servers: tuple[AgentAddress, ...] = ()
    is_moved: bool = False
    """True if the run before had another address."""


def load(data_dir: Path | None, own: IdentityClaim) -> LastRun:
    """Returns the record for this start. A machine with a new name and a new ID gets a new secret."""
    fresh = LastRun(secrets.token_hex(32), own.node, own.node_id, own.address)
    if data_dir is None:
        return fresh
    try:
        data = regular_file.read(data_dir / LAST_RUN_FILE)
        last: LastRun = msgspec.json.decode(data, type=prepared(LastRun))
    except (OSError, ValueError, msgspec.DecodeError):
        return fresh
    former = tuple(row for row in (last.address, *last.former) if str(row) != str(own.address))
    is_same = last.node == own.node or last.node_id == own.node_id
    return replace(
        last if is_same else fresh,
        address=own.address,
        former=former[:FORMER_MAX],
        servers=last.servers,
        is_moved=last.address in former,
    )


def save(data_dir: Path, record: LastRun) -> None:
    """Writes the record for the next start atomically. Raises `OSError`."""
    atomic_file.write(data_dir / LAST_RUN_FILE, msgspec.json.encode(record).decode())


def read_fence(data_dir: Path) -> str | None:
    """Returns the text of the fence file, or None if this machine is not fenced. Raises `OSError`."""
    try:
        return regular_file.read(data_dir / FENCE_FILE).decode("utf-8", "replace").strip()
    except FileNotFoundError:
        return None


def remedy(data_dir: Path | None) -> str:
    """Returns what the operator of a fenced machine should do."""
    lift = f"delete {data_dir / FENCE_FILE} and " if data_dir else ""
    return (
        "erase this machine, or set it up anew under another name. If the other one is gone for good,"
        f" {lift}start the agent. See {RUNBOOK}"
    )
