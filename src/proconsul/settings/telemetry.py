"""Where metrics, the log and the audit log go."""

from typing import Annotated

from proconsul.settings.declare import Block, Setting, SettingGroup, derived
from proconsul.settings.rules import NOT_NEGATIVE, InvalidValueError

_LEVELS = ["TRACE", "DEBUG", "INFO", "WARN", "ERR", "ERROR"]


def _level(_key: str, name: str) -> str:
    if (level := name.upper()) not in _LEVELS:
        message = f"Invalid log level: {level}. Valid log levels are: {_LEVELS}"
        raise InvalidValueError(message, "Use INFO")
    return level


class CertificateTelemetry(SettingGroup, frozen=True):
    block = Block("telemetry.certificate.{}", debug="Telemetry.Certificate{}")

    enabled: bool = True
    """Measures and logs when the certificates of the agent and of the CAs expire. `status` always says so."""
    critical_threshold_days: Annotated[int, Setting(rule=NOT_NEGATIVE)] = 0
    """Logs a daily error from this many days before an expiry. Default: once it has expired."""
    warning_threshold_days: Annotated[int, Setting(rule=NOT_NEGATIVE)] = 0
    """The same for a warning. Default: 28 days, or 40 % of the certificate's life if that is shorter."""
    info_threshold_days: Annotated[int, Setting(rule=NOT_NEGATIVE)] = 0
    """The same for a line at the level `info`. Default: none."""
    exclude_auto_renewable: bool = False
    """Keeps the default thresholds for certificates that renew themselves, and so rarely reach them."""


class Telemetry(SettingGroup, frozen=True):
    block = Block("telemetry.{}", debug="Telemetry.{}")

    prometheus_retention_time_s: float = 0.0
    """Turns on `/v1/agent/metrics?format=prometheus`. Idle series with labels expire after this time."""
    disable_hostname: bool = False
    """Leaves the host name out of the names of gauges. Set it with Prometheus."""
    enable_host_metrics: Annotated[bool, Setting(debug="")] = False
    """Also measures the machine's memory, processors and disk."""
    metrics_prefix: str = "consul"
    """The first part of every name."""
    prefix_filter: Annotated[tuple[str, ...], Setting(debug="")] = ()
    """Prefixes of names to allow (`+consul.raft`) or to block (`-consul.http`). The longest match decides."""
    allowed_prefixes: Annotated[tuple[str, ...], derived(debug="Telemetry.{}")] = ()
    blocked_prefixes: Annotated[tuple[str, ...], derived(debug="Telemetry.{}")] = ()
    filter_default: bool = True
    """Allows the metrics that match no prefix."""
    statsd_address: Annotated[str, Setting(debug="Telemetry.StatsdAddr")] = ""
    """`host:port` of a statsd server (UDP)."""
    statsite_address: Annotated[str, Setting(debug="Telemetry.StatsiteAddr")] = ""
    """`host:port` of a statsite server (TCP)."""
    dogstatsd_addr: str = ""
    """`host:port` of a DogStatsD server, which gets labels as tags."""
    dogstatsd_tags: tuple[str, ...] = ()
    """Tags for all metrics that it gets, as `name:value`."""
    certificate: CertificateTelemetry = CertificateTelemetry()


class Logging(SettingGroup, frozen=True):
    block = Block("log_{}", debug="Logging.Log{}")

    # Topic: Logging
    level: Annotated[str, Setting(rule=_level, dev="DEBUG", reloadable=True)] = "INFO"
    """`trace`, `debug`, `info`, `warn` or `error`."""
    json: Annotated[bool, Setting(debug="Logging.LogJSON")] = False
    """Writes each line as a JSON object."""
    file: Annotated[str, Setting(debug="Logging.LogFilePath")] = ""
    """A file, or a directory with a trailing slash, that also gets the log."""
    rotate_bytes: int = 0
    """Starts a new file at this size. 0 is no limit."""
    rotate_duration_s: float = 0.0
    """Starts a new file at this age. Default: 24 hours."""
    rotate_max_files: int = 0
    """How many rotated files are kept. 0 keeps all, and -1 none."""
    enable_syslog: Annotated[bool, Setting("{}", debug="Logging.{}")] = False
    """Also sends the log to the local syslog."""
    syslog_facility: Annotated[str, Setting("{}", debug="Logging.{}")] = "LOCAL0"
    """The facility of these messages."""


class AuditSink(SettingGroup, frozen=True):
    """A file of the audit log. A limit of 0 is none."""

    block = Block("audit.sink.NAME.{}")

    name: Annotated[str, derived()] = ""
    path: str = ""
    """A file, `/dev/stdout` or `/dev/stderr`. A missing directory is created. Default: required."""
    mode: Annotated[int, Setting(written_as=str)] = 0o600
    """The permissions of the file, in octal. Default: `"0600"`."""
    rotate_bytes: int = 0
    """Starts a new file at this size. 0 is no limit."""
    rotate_duration_s: float = 0.0
    """Starts a new file at this age. Default: 24 hours, or no limit with `rotate_bytes`."""
    rotate_max_files: int = 0
    """How many rotated files are kept. 0 keeps all, and -1 none."""
    type: str = "file"
    """There is no other type."""
    format: str = "json"
    """There is no other format."""
    delivery_guarantee: str = "best-effort"
    """The only value: a request succeeds even if it cannot be recorded."""


class AuditSection(SettingGroup, frozen=True):
    """The audit log has sinks only if it is enabled."""

    block = Block("audit.{}", debug="")

    enabled: bool = False
    """Records writes, logins and denials. It needs a sink."""
    rpc_enabled: bool = True
    """Servers also record the requests that arrive at the server port."""
    sinks: Annotated[tuple[AuditSink, ...], derived(AuditSink)] = ()
