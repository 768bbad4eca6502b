"""The settings of Raft and of autopilot."""

from typing import Annotated

from proconsul.domain.operator.types import AutopilotConfig
from proconsul.settings.declare import Block, Setting, SettingGroup, derived
from proconsul.settings.rules import NOT_NEGATIVE, between, is_not_positive, is_zero, one_of

_UNLIMITED = 1 << 62
"""Go's value for a negative number of log entries, approximately."""
_MULTIPLIER = between(
    1,
    10,
    "{key} cannot be {value}. Must be between 1 and 10",
    "Use 1 for fast machines, 5 (the default) for small ones",
)
_PROTOCOL = one_of((2, 3), "{key} {value} is not supported", "Remove it: 3 is the default")


def _log_entries(_key: str, count: int) -> int:
    return count if count > 0 else _UNLIMITED


class RaftSection(SettingGroup, frozen=True):
    """The timeouts default to those of hashicorp/raft. `config.build` multiplies them by `multiplier`."""

    block = Block("raft_{}", debug="Raft{}")

    heartbeat_timeout_s: Annotated[float, derived(debug="ConsulRaft{}")] = 1.0
    election_timeout_s: Annotated[float, derived(debug="ConsulRaft{}")] = 1.0
    leader_lease_timeout_s: Annotated[float, derived(debug="ConsulRaft{}")] = 0.5
    multiplier: Annotated[
        int, Setting("performance.raft_{}", rule=_MULTIPLIER, dev=1, debug="")
    ] = 5
    """Scales Raft's timeouts, from 1 to 10. It is about the seconds of silence after which followers start an
    election."""

    # Topic: Servers and Raft
    protocol: Annotated[int, Setting(default_if=is_zero, rule=_PROTOCOL)] = 3
    """The version of the Raft protocol. 2 is treated as 3, and others are refused."""
    prevote_disabled: Annotated[bool, Setting(debug="")] = False
    """Turns off pre-votes, which keep a returning server from deposing a healthy leader."""
    snapshot_interval_s: Annotated[float, Setting(default_if=is_not_positive, reloadable=True)] = (
        30.0
    )
    """How often a server checks whether to compact its log into a snapshot."""
    snapshot_threshold: Annotated[
        int, Setting(default_if=is_zero, rule=_log_entries, reloadable=True)
    ] = 16384
    """The number of new log entries after which the log is compacted."""
    trailing_logs: Annotated[
        int, Setting(default_if=is_zero, rule=_log_entries, reloadable=True)
    ] = 10240
    """The log entries that remain after compaction, so that a slow follower needs no snapshot."""


class AutopilotSection(SettingGroup, frozen=True):
    block = Block("autopilot.{}", debug="Autopilot{}")

    cleanup_dead_servers: bool = True
    """Removes failed servers from Raft if the quorum allows it."""
    last_contact_threshold_s: float = 0.2
    """A server is unhealthy after this long without contact with the leader."""
    max_trailing_logs: Annotated[int, Setting(rule=NOT_NEGATIVE)] = 250
    """A server is unhealthy if it lags by more log entries."""
    min_quorum: int = 0
    """Failed servers are not removed if fewer servers than this would remain."""
    server_stabilization_time_s: float = 10.0
    """How long a new server must be healthy before it gets a vote. The first three voters do not wait."""

    def as_row(self) -> AutopilotConfig:
        """Returns the settings as servers store them."""
        return AutopilotConfig(
            cleanup_dead_servers=self.cleanup_dead_servers,
            last_contact_threshold_ns=int(self.last_contact_threshold_s * 1e9),
            max_trailing_logs=self.max_trailing_logs,
            min_quorum=self.min_quorum,
            server_stabilization_time_ns=int(self.server_stabilization_time_s * 1e9),
        )


DEFAULT_AUTOPILOT = AutopilotSection().as_row()
