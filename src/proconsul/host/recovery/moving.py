"""Hands a stopped server's vote to one exact copy of its data directory (docs/design/consensus.md).

The copy makes a request, which names its content and its inodes. The source retires durably before it returns
the receipt, and for one request only. So at most one directory is intact, wherever the steps are interrupted.
The codes prevent mistakes and are not secret. All functions block, and raise `CommandError`, `ConfigError`
and `OSError`.

A move makes the copy intact without a proof. A mark that travels with the files would be simpler, but would
let every backup of them vote.
"""

import fcntl
import hashlib
from collections.abc import Iterator
from contextlib import contextmanager
from copy import replace
from pathlib import Path

from proconsul.domain.operator.standing import COPIED
from proconsul.host.privileges import as_owner_of_raft
from proconsul.raft.store import LOCK_FILE
from proconsul.runtime import atomic_file, portable
from proconsul.server.lifecycle.takeover import raft_directory
from proconsul.server.standing import disk
from proconsul.util.command_errors import CommandError

_CODE_CHARS = 20
_REASON = "`operator raft move` has given its vote to a copy"


def request_vote(copy: Path) -> str:
    """Returns the request of the data directory `copy`, and changes nothing."""
    with _stopped(copy) as (directory, record):
        return _request_of(directory, record)


def release_vote(source: Path, request: str) -> str:
    """Retires the data directory `source`, and returns the receipt. The same request may be repeated."""
    with _stopped(source) as (directory, record):
        if request != _request(request.partition("-")[0], directory, record):
            raise CommandError(
                f"the copy differs from {source}, or the request is mistyped. Delete the copy, and copy the"
                " whole directory again while the server is stopped"
            )
        if record.moved_to != request:
            _check_usable(directory, record)
            if record.inode != disk.log_inode(directory):
                raise CommandError(
                    f"{source} has no vote to give, because it was itself copied or emptied. Run the server"
                    " until it has caught up"
                )
        disk.write(directory, replace(record, inode=COPIED, set_aside=_REASON, moved_to=request))
    return _code(request)


def accept_vote(copy: Path, receipt: str) -> None:
    """Makes the data directory `copy` intact. That also invalidates the receipt."""
    with _stopped(copy) as (directory, record):
        if receipt != _code(_request_of(directory, record)):
            raise CommandError(
                f"the receipt is mistyped, or {copy} has changed since its request. If you start the server"
                " anyway, it votes once it has heard from the others"
            )
        disk.write(directory, replace(record, inode=disk.log_inode(directory)))


@contextmanager
def _stopped(data_dir: Path) -> Iterator[tuple[Path, disk.DiskRecord]]:
    """Yields Raft's directory and its record. Meanwhile it acts as their owner, and keeps agents out."""
    directory = raft_directory(data_dir)
    missing = CommandError(f"{data_dir} is not the data directory of a server, or a copy of one")
    if not directory.is_dir():
        raise missing
    with as_owner_of_raft(directory), (directory / LOCK_FILE).open("r+b") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise CommandError(f"{data_dir} is in use: stop its agent") from None
        if (record := disk.read(directory)) is None:
            raise missing
        yield directory, record


def _check_usable(directory: Path, record: disk.DiskRecord) -> None:
    if record.set_aside:
        raise CommandError(f"{directory} must not be used, because {record.set_aside}")
    if (peers := directory / "peers.json").exists():
        raise CommandError(
            f"{peers} would give the vote to both directories. Delete it in both, or finish that"
            " recovery first"
        )


def _request_of(directory: Path, record: disk.DiskRecord) -> str:
    _check_usable(directory, record)
    if record.inode == disk.log_inode(directory):
        raise CommandError(
            f"{directory.parent} has the vote already. Either its move is complete, or it is a server's"
            " original directory, and -to must name the copy instead"
        )
    return _request(_code(disk.identity(directory)), directory, record)


def _request(copy_id: str, directory: Path, record: disk.DiskRecord) -> str:
    """Returns "COPY-DIGEST". It also syncs the files, which a copying program does not."""
    parts = [copy_id, repr(record.lineage)]
    snapshots = sorted(filter(Path.is_file, directory.glob("snapshots/*/*")))
    data_dir = directory.parent
    for path in data_dir / "node-id", directory / "data.mdb", directory / "journal", *snapshots:
        with path.open("rb") as file:
            parts.append(hashlib.file_digest(file, "sha256").hexdigest())
            portable.sync_file(file.fileno())
        for parent in path.relative_to(data_dir).parents:
            atomic_file.sync_directory(data_dir / parent)
    return f"{copy_id}-{_code(' '.join(parts))}"


def _code(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:_CODE_CHARS]
