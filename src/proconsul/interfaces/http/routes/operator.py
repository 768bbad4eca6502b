"""The operations for Raft, autopilot, snapshots and gossip keys."""

from proconsul.domain.base import Uint64
from proconsul.domain.operator.restore import RestoreReport
from proconsul.domain.operator.types import (
    AutopilotConfig,
    KeyringResponse,
    RaftConfigurationResponse,
)
from proconsul.interfaces.http import health, operator, ops
from proconsul.interfaces.http.operation import (
    PRESENCE,
    ApiOperation,
    Media,
    QueryParameter,
    ResponseStatus,
    Supports,
    Trait,
)
from proconsul.interfaces.http.routes.parameters import (
    RELAY_FACTOR,
)
from proconsul.interfaces.http.shapes.operator import (
    AutopilotHealth,
    AutopilotOverview,
    KeyringChange,
    LeaderTransferResult,
    UsageReport,
)
from proconsul.rpc.table import Cost

_FORCE = QueryParameter(
    "force", PRESENCE, "The same as `-force` of [`snapshot restore`](commands.md#snapshot-restore)"
)
_FOREIGN = QueryParameter(
    "foreign",
    PRESENCE,
    "Lets a snapshot of another cluster or datacenter replace keys, intentions or hand-made ACLs",
)

OPERATIONS = (
    ApiOperation(
        id="status.leader",
        route="GET /v1/status/leader",
        handler=health.leader,
        cost=Cost.POINT,
        description="Returns the leader's `IP:port` as a string, which is empty if there is none.",
        needs=[],
        supports=Supports.DC,
        traits=Trait.IGNORES_NAMESPACE,
        returns=str,
    ),
    ApiOperation(
        id="status.peers",
        route="GET /v1/status/peers",
        handler=health.peers,
        cost=Cost.POINT,
        description="Lists the `IP:port` of the servers in Raft.",
        needs=[],
        supports=Supports.DC,
        traits=Trait.IGNORES_NAMESPACE,
        returns=list[str] | None,
    ),
    ApiOperation(
        id="operator.raft_configuration",
        route="GET /v1/operator/raft/configuration",
        handler=operator.raft_configuration,
        cost=Cost.POINT,
        description=(
            "Lists the `Servers` in Raft. Each has `ID`, `Node`, `Address`, `Leader` and `Voter`. "
            "Without a leader, add `?stale`."
        ),
        needs=["operator:read"],
        supports=Supports.DC | Supports.CONSISTENCY,
        traits=Trait.IGNORES_NAMESPACE,
        returns=RaftConfigurationResponse,
    ),
    ApiOperation(
        id="operator.remove_peer",
        route="DELETE /v1/operator/raft/peer",
        handler=operator.raft_peer,
        cost=Cost.WRITE,
        description="Removes a server from Raft. It needs a quorum.",
        needs=["operator:write"],
        supports=Supports.DC,
        traits=Trait.IGNORES_NAMESPACE,
        parameters=[
            QueryParameter("id", str, "The ID of the server"),
            QueryParameter("address", str, "Its `IP:port`, in place of the ID"),
        ],
        returns=None,
        example_query="address=10.0.0.3:8300",
    ),
    ApiOperation(
        id="operator.transfer_leader",
        route="POST /v1/operator/raft/transfer-leader",
        handler=operator.transfer_leader,
        cost=Cost.WRITE,
        description="Hands the leadership to another voter. The response has `Success`.",
        needs=["operator:write"],
        supports=Supports.DC,
        traits=Trait.IGNORES_NAMESPACE,
        parameters=[
            QueryParameter("id", str, "The ID of the new leader. By default, the leader chooses")
        ],
        returns=LeaderTransferResult,
    ),
    ApiOperation(
        id="operator.autopilot_configuration",
        route="GET /v1/operator/autopilot/configuration",
        handler=operator.autopilot_configuration,
        cost=Cost.POINT,
        description="Returns the settings of autopilot.",
        needs=["operator:read"],
        supports=Supports.DC | Supports.CONSISTENCY,
        traits=Trait.IGNORES_NAMESPACE,
        returns=AutopilotConfig,
    ),
    ApiOperation(
        id="operator.set_autopilot_configuration",
        route="PUT /v1/operator/autopilot/configuration",
        handler=operator.set_autopilot_configuration,
        cost=Cost.WRITE,
        description=(
            "Replaces all settings of autopilot. Missing ones get their defaults. The example has "
            "[those with an effect](settings.md#autopilot). It returns `true`, or `false` if `cas` "
            "fails."
        ),
        needs=["operator:write"],
        supports=Supports.DC,
        traits=Trait.IGNORES_NAMESPACE,
        parameters=[
            QueryParameter("cas", Uint64, "Writes only if the settings have this `ModifyIndex`")
        ],
        body=AutopilotConfig,
        returns=bool,
        example_body=(
            '{"CleanupDeadServers": true, "LastContactThreshold": "200ms", "MaxTrailingLogs": 250, '
            '"MinQuorum": 3, "ServerStabilizationTime": "10s"}'
        ),
    ),
    ApiOperation(
        id="operator.autopilot_health",
        route="GET /v1/operator/autopilot/health",
        handler=operator.server_health,
        cost=Cost.POINT,
        description=(
            "Reports the health of the servers. The response has `Healthy`, `FailureTolerance` and "
            "a list of `Servers`. Its status is 429 unless all are healthy."
        ),
        needs=["operator:read"],
        supports=Supports.DC | Supports.CONSISTENCY,
        traits=Trait.IGNORES_NAMESPACE,
        returns=AutopilotHealth,
        statuses=[ResponseStatus(429, "A server is unhealthy.", has_result=True)],
    ),
    ApiOperation(
        id="operator.autopilot_state",
        route="GET /v1/operator/autopilot/state",
        handler=operator.autopilot_state,
        cost=Cost.POINT,
        description=(
            "Reports the health and the roles of the servers. The response has `Healthy`, "
            "`FailureTolerance`, `Leader`, `Voters`, and `Servers` by ID."
        ),
        needs=["operator:read"],
        supports=Supports.DC | Supports.CONSISTENCY,
        traits=Trait.IGNORES_NAMESPACE,
        returns=AutopilotOverview,
    ),
    ApiOperation(
        id="operator.usage",
        route="GET /v1/operator/usage",
        handler=operator.usage,
        cost=Cost.EVERYBODY,
        description="Counts nodes, services and instances. `Usage` has them by datacenter.",
        needs=["operator:read"],
        supports=Supports.READ_OPTIONS,
        traits=Trait.IGNORES_NAMESPACE,
        parameters=[QueryParameter("global", PRESENCE, "Includes all datacenters")],
        returns=UsageReport,
    ),
    ApiOperation(
        id="snapshot.save",
        route="GET /v1/snapshot",
        handler=operator.save_snapshot,
        cost=Cost.ROWS,
        description=(
            "Returns a snapshot of the servers' state, as a gzipped tar archive. It contains all "
            "secrets."
        ),
        needs=["acl:write"],
        supports=Supports.DC,
        traits=Trait.IGNORES_NAMESPACE,
        parameters=[
            QueryParameter("stale", PRESENCE, "Lets any server answer, also without a leader"),
            QueryParameter(
                "for-consul",
                str,
                "The version of Consul that will restore it, such as `2.0.4`. By default, Consul gets "
                "only what 1.16 reads safely",
            ),
        ],
        returns=Media("application/x-gzip", is_stream=True),
    ),
    ApiOperation(
        id="snapshot.restore",
        route="PUT /v1/snapshot",
        handler=operator.restore_snapshot,
        cost=Cost.ROWS,
        description=(
            "Replaces the state of a datacenter by the snapshot in the body. If that would give back "
            "access, it needs the parameter `access`. The present tokens from logins stay. The "
            "response is that of a dry run. An encrypted snapshot is refused: decrypt it first."
        ),
        needs=["acl:write"],
        supports=Supports.DC,
        traits=Trait.IGNORES_NAMESPACE | Trait.OWN_BODY_LIMIT,
        parameters=[
            QueryParameter(
                "access",
                str,
                "`keep` keeps the present ACLs, intentions and config entries, and restores the rest. "
                "`restore` restores everything",
            ),
            _FORCE,
            _FOREIGN,
        ],
        body=Media("application/octet-stream", is_stream=True),
        returns=RestoreReport,
        statuses=[
            ResponseStatus(
                409,
                "Nothing has changed, because it needs `access` or `foreign`. The body says why.",
            )
        ],
        example_body="@backup.snap",
    ),
    ApiOperation(
        id="snapshot.dry_run",
        route="PUT /v1/snapshot/dry-run",
        handler=operator.dry_run_snapshot,
        cost=Cost.ROWS,
        description=(
            "Checks the snapshot in the body as a restore would, and changes nothing. `Differences` "
            "lists the ACL objects, intentions and config entries that a restore of everything "
            "would change. `Compared` is false if the snapshot is of another cluster. With `force`, "
            "`LostFeatures` lists what has no effect here."
        ),
        needs=["acl:write"],
        supports=Supports.DC,
        traits=Trait.IGNORES_NAMESPACE | Trait.OWN_BODY_LIMIT,
        parameters=[_FORCE, _FOREIGN],
        body=Media("application/octet-stream", is_stream=True),
        returns=RestoreReport,
        statuses=[ResponseStatus(409, "It needs `foreign`. The body says why.")],
        example_body="@backup.snap",
    ),
    ApiOperation(
        id="keyring.list",
        route="GET /v1/operator/keyring",
        handler=ops.list_keys,
        cost=Cost.EVERYBODY,
        description=(
            "Lists the gossip keys of all pools. `Keys` says how many of a pool's `NumNodes` have "
            "each key."
        ),
        needs=["keyring:read"],
        traits=Trait.IGNORES_NAMESPACE,
        parameters=[
            RELAY_FACTOR,
            QueryParameter("local-only", bool, "`true` asks only this datacenter's LAN pool"),
        ],
        returns=list[KeyringResponse],
    ),
    ApiOperation(
        id="keyring.install",
        route="POST /v1/operator/keyring",
        handler=ops.install_key,
        cost=Cost.EVERYBODY,
        description="Installs a gossip key on all agents of the federation.",
        needs=["keyring:write"],
        traits=Trait.IGNORES_NAMESPACE,
        parameters=[RELAY_FACTOR],
        body=KeyringChange,
        returns=None,
        example_body='{"Key": "$NEW_KEY"}',
    ),
    ApiOperation(
        id="keyring.use",
        route="PUT /v1/operator/keyring",
        handler=ops.use_key,
        cost=Cost.EVERYBODY,
        description="Makes all agents encrypt with an installed key.",
        needs=["keyring:write"],
        traits=Trait.IGNORES_NAMESPACE,
        parameters=[RELAY_FACTOR],
        body=KeyringChange,
        returns=None,
        example_body='{"Key": "$NEW_KEY"}',
    ),
    ApiOperation(
        id="keyring.remove",
        route="DELETE /v1/operator/keyring",
        handler=ops.remove_key,
        cost=Cost.EVERYBODY,
        description="Removes a gossip key that is not in use.",
        needs=["keyring:write"],
        traits=Trait.IGNORES_NAMESPACE,
        parameters=[RELAY_FACTOR],
        body=KeyringChange,
        returns=None,
        example_body='{"Key": "$OLD_KEY"}',
    ),
)
