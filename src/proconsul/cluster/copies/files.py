"""The two files that reveal a copied machine: the last run, and the fence. All functions block."""

import secrets
from copy import replace
from pathlib import Path

import msgspec

from proconsul.domain.base import GoStruct
from proconsul.domain.operator.copies import AgentAddress, IdentityClaim
from proconsul.runtime import atomic_file, regular_file
from proconsul.runtime.file_format import FileFormat
from proconsul.util.gocase import go_lower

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


class IdentityFence(GoStruct, frozen=True):
    """Keeps this machine from starting with the identity of another one."""

    reason: str
    original: IdentityClaim | None = None
    """None if it is unknown. The fence then covers every identity."""
    key_digest: str = ""
    """With the managed CA, the SHA-256 of the private key that both machines have."""

    def covers(self, claim: IdentityClaim, key_digest: str = "") -> bool:
        """Returns True if a process with this claim and key would have the original's identity."""
        if self.original is None:
            return True
        has_id = claim.node_id.lower() == self.original.node_id.lower()
        if key_digest and self.key_digest:  # A server's ID has a vote, whatever its key is.
            return key_digest == self.key_digest or (has_id and bool(claim.address.rpc_port))
        return has_id or go_lower(claim.node) == go_lower(self.original.node)


_LAST_RUN = FileFormat.of(LastRun)


def load(data_dir: Path | None, own: IdentityClaim) -> LastRun:
    """Returns the record for this start. A machine with a new name and a new ID gets a new secret."""
    fresh = LastRun(secrets.token_hex(32), own.node, own.node_id, own.address)
    if data_dir is None or (last := _LAST_RUN.read_or_ignore(data_dir / LAST_RUN_FILE)) is None:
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


def has_moved(data_dir: Path) -> bool:
    """Returns True if the agent has had another address lately, as a copy of a machine has."""
    last = _LAST_RUN.read_or_ignore(data_dir / LAST_RUN_FILE)
    return last is not None and bool(last.former)


def save(data_dir: Path, record: LastRun) -> None:
    """Writes the record for the next start atomically. Raises `OSError`."""
    _LAST_RUN.write(data_dir / LAST_RUN_FILE, msgspec.json.encode(record))


def write_fence(data_dir: Path, fence: IdentityFence) -> None:
    """Writes the fence atomically. Raises `OSError`."""
    atomic_file.write(data_dir / FENCE_FILE, msgspec.json.encode(fence).decode())


def read_fence(data_dir: Path) -> IdentityFence | None:
    """Returns the fence, or None if there is none. Raises `OSError`."""
    try:
        data = regular_file.read(data_dir / FENCE_FILE)
    except FileNotFoundError:
        return None
    try:
        fence: IdentityFence = msgspec.json.decode(data, type=IdentityFence)
    except ValueError, msgspec.DecodeError:
        # Release 0.2.0 wrote only the reason.
        last = _LAST_RUN.read_or_ignore(data_dir / LAST_RUN_FILE)
        original = IdentityClaim(last.node, last.node_id, last.address, "") if last else None
        return IdentityFence(data.decode("utf-8", "replace").strip(), original)
    return fence


def remedy(data_dir: Path | None, client: str = "") -> str:
    """Returns what the operator of a fenced machine should do. `client` is the name of a fenced client."""
    lift = f"delete {data_dir / FENCE_FILE} and " if data_dir else ""
    remotely = f"run `proconsul force-leave {client}` on another machine, or " if client else ""
    return (
        "erase this machine, or set it up anew with another name and node ID. If the other one is gone for"
        f" good, {remotely}{lift}restart the agent. See {RUNBOOK}"
    )
