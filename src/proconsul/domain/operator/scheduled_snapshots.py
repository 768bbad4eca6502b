"""The names of the files of scheduled snapshots."""

import re
from datetime import UTC, datetime
from typing import NamedTuple

from proconsul.domain.base import ReportRecord

S3_SCHEME = "s3://"
DIGEST_CHARS = 8
SCHEDULE_RECORD = "scheduled-snapshots"
PROTECTION_RECORD = "snapshot-protection"
ROOTS_RECORD = "snapshot-roots"
_TIME = "%Y%m%dT%H%M%SZ"
_NAME = re.compile(
    r"proconsul-([a-z0-9_-]+)-(\d{8}T\d{6}Z)-(\d{1,20})-([0-9a-f]{8})-([0-9a-f]{8})\.snap(\.age)?"
)


class SnapshotName(NamedTuple):
    """The parts of a file's name. Names sort from the oldest to the newest."""

    taken: datetime
    raft_index: int
    datacenter: str
    series: str
    """Eight hex digits, which a cluster chooses once. Retention stays within a series."""
    digest: str
    """The first `DIGEST_CHARS` hex digits of the file's SHA-256."""
    is_encrypted: bool = False

    @property
    def file(self) -> str:
        """The name of the file."""
        parts = f"{self.taken:{_TIME}}-{self.raft_index}-{self.series}-{self.digest}"
        return f"proconsul-{self.datacenter}-{parts}.snap{'.age' if self.is_encrypted else ''}"

    def is_before(self, other: SnapshotName) -> bool:
        """Returns True if this is an older snapshot of the same cluster."""
        return (self.datacenter, self.series) == (other.datacenter, other.series) and self < other


def parse_name(file: str) -> SnapshotName | None:
    """Returns None unless `file` is exactly the name of a scheduled snapshot."""
    if not (found := _NAME.fullmatch(file)):
        return None
    try:
        taken = datetime.strptime(found[2], _TIME).replace(tzinfo=UTC)
    except ValueError:
        return None
    name = SnapshotName(
        taken=taken,
        raft_index=int(found[3]),
        datacenter=found[1],
        series=found[4],
        digest=found[5],
        is_encrypted=bool(found[6]),
    )
    return name if name.file == file else None


class SavedSnapshot(ReportRecord, frozen=True):
    """A verified snapshot. `location` is an S3 URL, or a path on `node`. `time` is RFC 3339."""

    location: str
    node: str
    time: str
    index: int
    size_bytes: int


class SnapshotProtection(ReportRecord, frozen=True):
    """How the snapshot at `location` is stored."""

    location: str = ""
    encrypted_to: tuple[str, ...] = ()
    """The public keys. It is empty for a plain snapshot."""
    is_on_network_mount: bool = False


class SnapshotsReport(ReportRecord, frozen=True):
    """A server's schedule, and the last good snapshot of its datacenter."""

    location: str
    interval_seconds: int
    retain: int
    last: SavedSnapshot | None = None
    age_seconds: int | None = None
    """The time since `last` was taken, or since the leader last found the state unchanged."""
    failures: int = 0
    """Consecutive attempts that failed. `reason` and `remedy` describe the last one."""
    reason: str = ""
    remedy: str = ""
    encrypt_to: tuple[str, ...] = ()
    """The public keys in this server's settings."""
    last_protection: SnapshotProtection = SnapshotProtection()
    """It is empty if `last` is neither encrypted nor on a network mount."""
    keeps_versions: bool = False
    """True if this server has seen that the bucket keeps the snapshots that it deletes."""

    @property
    def leaves_machine(self) -> bool:
        """True for S3, and for a directory that was a network mount at the last snapshot."""
        last = self.last_protection
        if last.location.rpartition("/")[0] == self.location and last.is_on_network_mount:
            return True
        return self.location.startswith(S3_SCHEME)
