"""The settings of scheduled snapshots. The keys are those of Consul's snapshot agent."""

from typing import Annotated

from proconsul.domain.operator.scheduled_snapshots import S3_SCHEME
from proconsul.settings.declare import Block, Setting, SettingGroup, derived
from proconsul.settings.rules import at_least, between

_DURATION = between(
    1,
    366 * 24 * 3600,
    "{key} must be between 1s and a year",
    "Remove it to get the default. `proconsul snapshot save` takes a single snapshot",
)
_RETAIN = at_least(0, "{key} cannot be negative", "Use 0 to keep all snapshots")


class S3Settings(SettingGroup, frozen=True):
    """Without keys, the environment or the machine's role is used."""

    block = Block("snapshot_agent.aws_storage.{}", reloadable=True)

    s3_bucket: str = ""
    """The name of the bucket."""
    s3_key_prefix: str = "consul-snapshot"
    """The folder in the bucket."""
    s3_region: str = ""
    """The region of the bucket. Default: from the environment."""
    s3_endpoint: str = ""
    """The URL of an S3-compatible store. Default: Amazon S3."""
    s3_ca_file: str = ""
    """A PEM file with the store's private CA."""
    s3_force_path_style: Annotated[bool | None, Setting(written_as=bool)] = None
    """`true` names the bucket in the path, and `false` in the host name. Default: in the path if
    `s3_endpoint` is set."""
    s3_server_side_encryption: bool = False
    """Asks the store to encrypt with its own keys."""
    s3_enable_kms: bool = False
    """Asks the store to encrypt with a key from KMS."""
    s3_kms_key: str = ""
    """The ID of that key, if it is not the default one."""
    access_key_id: Annotated[str, Setting(secret=True)] = ""
    """The ID of the access key. Default: the environment, or the machine's role."""
    secret_access_key: Annotated[str, Setting(secret=True)] = ""
    """The secret of that key."""
    session_token: Annotated[str, Setting(secret=True)] = ""
    """The token of temporary credentials."""


class SnapshotSchedule(SettingGroup, frozen=True):
    """If it is enabled, exactly one of `path` and `s3` is set."""

    block = Block("snapshot_agent.snapshot.{}", reloadable=True)

    enabled: Annotated[bool, derived()] = False
    interval_s: Annotated[float, Setting(rule=_DURATION)] = 3600.0
    """The time between snapshots, from a second to a year."""
    retain: Annotated[int, Setting(rule=_RETAIN)] = 30
    """How many snapshots are kept. 0 keeps all."""
    timeout_s: Annotated[float, Setting(rule=_DURATION)] = 600.0
    """The time after which an attempt is given up."""
    local_scratch_path: str = ""
    """Another directory for the archive while it is being made."""
    path: Annotated[str, Setting("snapshot_agent.local_storage.path")] = ""
    """The directory for the snapshots. A relative path starts at `data_dir`. Default: `"snapshots"`."""
    s3: Annotated[S3Settings | None, derived(S3Settings)] = None
    encrypt_to: tuple[str, ...] = ()
    """Public keys of age or SSH. Snapshots are encrypted so that each of the private keys can read them."""

    @property
    def location(self) -> str:
        """The directory or `s3://BUCKET/PREFIX`, without a slash at the end."""
        if self.s3 is None:
            return self.path.rstrip("/")
        return f"{S3_SCHEME}{self.s3.s3_bucket}/{self.s3.s3_key_prefix.strip('/')}".rstrip("/")
