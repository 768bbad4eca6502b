"""Scheduled snapshots.

`snapshot status` and the console's screen Servers show these.
"""

from proconsul.domain.diagnosis.causes import routes
from proconsul.domain.diagnosis.findings import (
    Cause,
    Component,
    PlainCause,
    Severity,
)
from proconsul.domain.federation.remedies import (
    investigate,
)

FAIL = PlainCause(
    "snapshots-fail",
    Component.SNAPSHOTS,
    Severity.CRITICAL,
    "The leader could not take the last snapshot.",
    investigate(
        "check the quorum, and that `data_dir` and"
        " `snapshot_agent.snapshot.local_scratch_path` (by default /tmp) are writable and"
        " have free space"
    ),
    is_upkeep=True,
    branch_may_report=True,
)
OVERDUE = PlainCause(
    "snapshots-overdue",
    Component.SNAPSHOTS,
    Severity.CRITICAL,
    "The last good snapshot is older than two intervals.",
    investigate("check that a server with `snapshot_agent` leads, and that the storage responds"),
    follows_from=(routes.NO_LEADER,),
    is_upkeep=True,
    branch_may_report=True,
)
UNSCHEDULED = Cause(
    "snapshots-unscheduled",
    Component.SNAPSHOTS,
    Severity.WARNING,
    "Some servers take no snapshots while they lead.",
    investigate("run proconsul with the same `snapshot_agent` settings on every server"),
)
UNENCRYPTED = Cause(
    "snapshots-unencrypted",
    Component.SNAPSHOTS,
    Severity.WARNING,
    "Snapshots leave the machine unencrypted, or only some servers encrypt them.",
    investigate(
        "create a key with `age-keygen` on another machine, add its public key to"
        " `snapshot_agent.snapshot.encrypt_to` on every server, and reload them"
    ),
    is_tolerated=True,
)
VERSIONED = Cause(
    "snapshots-versioned",
    Component.SNAPSHOTS,
    Severity.NOTE,
    "The bucket keeps versions, so deleting old snapshots frees no space.",
    investigate(
        "give the bucket a lifecycle rule that expires noncurrent versions, if it has none"
    ),
    is_tolerated=True,
)
ARCHIVE_SLOW = Cause(
    "snapshot-archive-slow",
    Component.SNAPSHOTS,
    Severity.CRITICAL,
    "Creating the archive took too long.",
    investigate("check the server's load and disk, or raise `snapshot_agent.snapshot.timeout`"),
    reported_as="snapshots-fail",
)
SCRATCH_FAILS = Cause(
    "snapshot-scratch-fails",
    Component.SNAPSHOTS,
    Severity.CRITICAL,
    "The temporary archive cannot be read.",
    investigate("check the disk of temporary files"),
    reported_as="snapshots-fail",
)
WORKER_DIED = Cause(
    "snapshot-worker-died",
    Component.SNAPSHOTS,
    Severity.CRITICAL,
    "The worker process has exited without a result.",
    investigate("check the machine's memory. After an upgrade, restart the agent"),
    reported_as="snapshots-fail",
)
STORE_SLOW = Cause(
    "snapshot-store-slow",
    Component.SNAPSHOTS,
    Severity.CRITICAL,
    "The storage did not finish in time.",
    investigate("check the storage. If it is only slow, raise `snapshot_agent.snapshot.timeout`"),
    reported_as="snapshots-fail",
)
STORE_CORRUPTS = Cause(
    "snapshot-store-corrupts",
    Component.SNAPSHOTS,
    Severity.CRITICAL,
    "The storage has returned other bytes than were written.",
    investigate("the storage damages data: repair it, or choose another one"),
    reported_as="snapshots-fail",
)
DIRECTORY_FULL = Cause(
    "snapshot-directory-full",
    Component.SNAPSHOTS,
    Severity.CRITICAL,
    "The directory has no free space.",
    investigate(
        "enlarge the disk, or delete old snapshots and lower `snapshot_agent.snapshot.retain`"
    ),
    reported_as="snapshots-fail",
)
DIRECTORY_DENIED = Cause(
    "snapshot-directory-denied",
    Component.SNAPSHOTS,
    Severity.CRITICAL,
    "The agent may not write to the directory.",
    investigate(
        "create the directory, with the agent's user as its owner. Under systemd, it must"
        " be outside /home and /root: add `ReadWritePaths={path}` with `systemctl edit"
        " proconsul`, and restart the agent"
    ),
    reported_as="snapshots-fail",
)
DIRECTORY_FAILS = Cause(
    "snapshot-directory-fails",
    Component.SNAPSHOTS,
    Severity.CRITICAL,
    "The directory fails for another reason.",
    investigate("check the disk, and `snapshot_agent.local_storage.path`"),
    reported_as="snapshots-fail",
)
S3_CREDENTIALS = Cause(
    "s3-credentials",
    Component.SNAPSHOTS,
    Severity.CRITICAL,
    "The credentials for S3 are missing or invalid.",
    investigate(
        "set valid keys in `snapshot_agent.aws_storage` or in AWS_ACCESS_KEY_ID and"
        " AWS_SECRET_ACCESS_KEY, or give the machine a role"
    ),
    reported_as="snapshots-fail",
)
S3_DENIED = Cause(
    "s3-denied",
    Component.SNAPSHOTS,
    Severity.CRITICAL,
    "The credentials for S3 lack a permission.",
    investigate(
        "allow s3:PutObject, s3:GetObject, s3:DeleteObject and s3:ListBucket for these credentials."
        " With KMS, also allow kms:GenerateDataKey and kms:Decrypt"
    ),
    reported_as="snapshots-fail",
)
S3_NO_BUCKET = Cause(
    "s3-no-bucket",
    Component.SNAPSHOTS,
    Severity.CRITICAL,
    "The bucket does not exist.",
    investigate("create the bucket, or correct its name"),
    reported_as="snapshots-fail",
)
S3_NO_OBJECT = Cause(
    "s3-no-object",
    Component.SNAPSHOTS,
    Severity.CRITICAL,
    "The bucket does not have the snapshot.",
    investigate("`proconsul snapshot list` shows the snapshots that exist"),
    reported_as="snapshots-fail",
)
S3_CLOCK = Cause(
    "s3-clock",
    Component.SNAPSHOTS,
    Severity.CRITICAL,
    "S3 refuses the time of the request.",
    investigate("correct the clock of this machine"),
    reported_as="snapshots-fail",
)
S3_UNTRUSTED = Cause(
    "s3-untrusted",
    Component.SNAPSHOTS,
    Severity.CRITICAL,
    "The certificate of the S3 endpoint does not verify.",
    investigate("check the endpoint, and name the store's CA in `s3_ca_file` or AWS_CA_BUNDLE"),
    reported_as="snapshots-fail",
)
S3_UNREACHABLE = Cause(
    "s3-unreachable",
    Component.SNAPSHOTS,
    Severity.CRITICAL,
    "The S3 endpoint does not respond.",
    investigate("check the endpoint and the region, and that this machine can reach the store"),
    reported_as="snapshots-fail",
)
S3_FAILS = Cause(
    "s3-fails",
    Component.SNAPSHOTS,
    Severity.CRITICAL,
    "S3 responds with another error.",
    investigate("check the store's log and free space, and `snapshot_agent.aws_storage`"),
    reported_as="snapshots-fail",
)
