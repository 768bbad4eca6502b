"""Autopilot's rules: which servers are healthy or stable, and which dead ones may be removed.

Follows `agent/consul/autopilot` of Consul 1.8. Times are in nanoseconds. Serf's states are its numbers.
"""

from collections.abc import Iterable
from typing import Annotated, Any

from msgspec import UNSET, Raw, UnsetType

from proconsul.domain.base import GoStruct, Int64, bytes_of, raw_bytes
from proconsul.domain.fields import Tag
from proconsul.domain.operator.types import AutopilotConfig
from proconsul.util.refusal import Refusal
from proconsul.wire.gotime import ZERO_TIME_NS, decode_time, encode_time

SERF_NONE = 0
SERF_ALIVE = 1
_NODE_STATUS = {SERF_ALIVE: "alive", 2: "alive", 3: "left", 4: "failed"}
NEVER_NS = -1
"""The last contact of a server that did not report one."""


class ServerHealth(GoStruct, frozen=True, gc=False):
    """The health of one of Raft's servers, as the leader sees it."""

    id: str = ""
    name: str = ""
    address: str = ""
    serf_status: Int64 = SERF_NONE
    version: str = ""
    leader: bool = False
    last_contact_ns: Int64 = NEVER_NS
    last_term: Int64 = 0
    last_index: Int64 = 0
    healthy: bool = False
    voter: bool = False
    raw_stable_since: Raw = raw_bytes(encode_time(ZERO_TIME_NS))
    read_replica: Annotated[bool | UnsetType, Tag.NO_JSON] = UNSET

    @property
    def node_type(self) -> str:
        """The role that the server is meant to have, by Consul's name."""
        return "read-replica" if self.read_replica else "voter"

    @property
    def stable_since_ns(self) -> int:
        """The wall-clock time of the last change between healthy and unhealthy."""
        return decode_time(bytes_of(self.raw_stable_since))


class OperatorHealthReply(GoStruct, frozen=True, gc=False):
    """The health of all of Raft's servers, and how many healthy voters may fail."""

    healthy: bool = False
    failure_tolerance: Int64 = 0
    servers: list[ServerHealth] | None = None

    def of(self, server_id: str) -> ServerHealth | None:
        """Returns the health of one server; None if it is unknown."""
        return next((s for s in self.servers or () if s.id == server_id), None)


class AutopilotState(GoStruct, frozen=True, gc=False):
    """The same health in the form of `State` in hashicorp/raft-autopilot. Only Consul's agents read it."""

    healthy: bool = False
    failure_tolerance: Int64 = 0
    servers: dict[str, Any] | None = None
    leader: str = ""
    voters: list[str] | None = None


def state_of(health: OperatorHealthReply) -> AutopilotState:
    """Returns the response of `Operator.AutopilotState`, without the nodes' metadata."""
    servers = health.servers or []
    states = {
        row.id: {
            "Server": {
                "ID": row.id,
                "Name": row.name,
                "Address": row.address,
                "NodeStatus": _NODE_STATUS.get(row.serf_status, "unknown"),
                "Version": row.version,
                "IsLeader": row.leader,
                "NodeType": row.node_type,
            },
            "State": "leader" if row.leader else "voter" if row.voter else "non-voter",
            "Stats": {
                "LastContact": row.last_contact_ns,
                "LastTerm": row.last_term,
                "LastIndex": row.last_index,
            },
            "Health": {"Healthy": row.healthy, "StableSince": row.raw_stable_since},
        }
        for row in servers
    }
    leader = next((row.id for row in servers if row.leader), "")
    voters = [row.id for row in servers if row.voter]
    return AutopilotState(
        healthy=health.healthy,
        failure_tolerance=health.failure_tolerance,
        servers=states,
        leader=leader,
        voters=voters,
    )


def is_healthy(
    server: ServerHealth, last_term: int, last_index: int, config: AutopilotConfig
) -> bool:
    """Returns True if a server keeps up with the leader, whose log ends at `last_term`, `last_index`."""
    return (
        server.serf_status == SERF_ALIVE
        and 0 <= server.last_contact_ns <= config.last_contact_threshold_ns
        and server.last_term == last_term
        and server.last_index + config.max_trailing_logs >= last_index
    )


def stable_since(healthy: bool, before: ServerHealth | None, now_ns: int) -> Raw:
    """Returns the time since which a server has had its present health, or since the clock went back."""
    if before is None or before.healthy is not healthy or before.stable_since_ns > now_ns:
        return raw_bytes(encode_time(now_ns))
    return before.raw_stable_since


def is_stable(server: ServerHealth | None, now_ns: int, config: AutopilotConfig) -> bool:
    """Returns True if a server has been healthy for the stabilization time."""
    if server is None or not server.healthy:
        return False
    return now_ns - server.stable_since_ns >= config.server_stabilization_time_ns


def summary(servers: Iterable[ServerHealth]) -> OperatorHealthReply:
    """Returns the health of the whole cluster."""
    rows = list(servers)
    voters = [row for row in rows if row.voter]
    spare = sum(row.healthy for row in voters) - (len(voters) // 2 + 1)
    return OperatorHealthReply(
        healthy=all(row.healthy for row in rows),
        failure_tolerance=max(spare, 0),
        servers=rows,
    )


def removal_refusal(voters: int, dead: int, min_quorum: int) -> Refusal | None:
    """Returns why `dead` servers must not be removed from a cluster of `voters`, or None."""
    if voters - dead < min_quorum:
        return Refusal(
            f"denied, because removing {dead}/{voters} servers would leave less then minimal "
            f"allowed quorum of {min_quorum} servers"
        )
    # 2F+1 servers survive F failures. After removing so many, the others still have a majority.
    if dead > (voters - 1) // 2:
        return Refusal(
            f"denied, because removing the majority of servers {dead}/{voters} is not safe"
        )
    return None
