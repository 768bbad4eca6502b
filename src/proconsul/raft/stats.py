"""The `Stats()` of hashicorp/raft, which Consul shows under `raft` in `info` and `/agent/self`."""

from proconsul.raft.core.membership import voters
from proconsul.util.goduration import format_duration
from proconsul.wire.raft import (
    PROTOCOL_VERSION,
    PROTOCOL_VERSION_MIN,
    SNAPSHOT_VERSION,
    SNAPSHOT_VERSION_MIN,
)
lazy from proconsul.raft.applier import Applier
lazy from proconsul.raft.core.state import RaftState


def collect(state: RaftState, applier: Applier, last_contact_s: float | None) -> dict[str, str]:
    """Returns all keys with values in Go's format.

    `last_contact_s` is 0 on a leader, None without contact.
    """
    raft_log = state.log
    latest = state.members.latest
    ids = [server.id for server in voters(latest)]
    servers = " ".join(
        f"{{Suffrage:{s.suffrage.name.capitalize()} ID:{s.id} Address:{s.address}}}"
        for s in latest.servers
    )
    return {
        "state": state.role.value,
        "term": str(state.term),
        "last_log_index": str(raft_log.last_index),
        "last_log_term": str(raft_log.last_term),
        "commit_index": str(state.commit_index),
        "applied_index": str(applier.index),
        "fsm_pending": str(max(applier.pending, 0)),
        "last_snapshot_index": str(raft_log.snapshot_index),
        "last_snapshot_term": str(raft_log.snapshot_term),
        "protocol_version": str(PROTOCOL_VERSION),
        "protocol_version_min": str(PROTOCOL_VERSION_MIN),
        "protocol_version_max": str(PROTOCOL_VERSION),
        "snapshot_version_min": str(SNAPSHOT_VERSION_MIN),
        "snapshot_version_max": str(SNAPSHOT_VERSION),
        "latest_configuration_index": str(state.members.latest_index),
        "latest_configuration": f"[{servers}]",
        "num_peers": str(len(ids) - 1 if state.local_id in ids else 0),
        "last_contact": contact_text(last_contact_s),
    }


def contact_text(last_contact_s: float | None) -> str:
    """Returns the time since the last contact with a leader in hashicorp/raft's format."""
    if last_contact_s is None:
        return "never"
    return format_duration(last_contact_s) if last_contact_s else "0"
