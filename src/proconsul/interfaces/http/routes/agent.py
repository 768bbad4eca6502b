"""The operations for the agent itself."""

from typing import Literal

from proconsul.interfaces.http import agent
from proconsul.interfaces.http.acl import legacy
from proconsul.interfaces.http.operation import (
    NOT_FOUND,
    PRESENCE,
    TEXT,
    ApiOperation,
    Media,
    QueryParameter,
    ResponseStatus,
    Supports,
    Trait,
)
from proconsul.interfaces.http.shapes.agent import (
    AgentHost,
    AgentMember,
    AgentSelf,
    AgentTokenUpdate,
    AgentVersion,
    MetricsSummary,
)
from proconsul.rpc.table import Cost

OPERATIONS = (
    ApiOperation(
        id="agent.info",
        route="GET /v1/agent/self",
        handler=agent.self_,
        cost=Cost.POINT,
        description=(
            "Describes the agent. The response has `Config`, `DebugConfig` without secrets, "
            "`Member`, `Coord`, `Stats` and `Meta`."
        ),
        needs=["agent:read on the agent"],
        traits=Trait.IGNORES_NAMESPACE,
        returns=AgentSelf,
    ),
    ApiOperation(
        id="agent.version",
        route="GET /v1/agent/version",
        handler=agent.version,
        cost=Cost.POINT,
        description=(
            "Returns the versions. `HumanVersion` is that of the Consul whose API this is, and "
            "`ProconsulVersion` our own."
        ),
        needs=["agent:read on the agent"],
        traits=Trait.IGNORES_NAMESPACE,
        returns=AgentVersion,
    ),
    ApiOperation(
        id="agent.host",
        route="GET /v1/agent/host",
        handler=agent.host,
        cost=Cost.POINT,
        description="Describes the machine. The response has `Memory`, `CPU` and `Host`.",
        needs=["operator:read"],
        traits=Trait.IGNORES_NAMESPACE,
        returns=AgentHost,
    ),
    ApiOperation(
        id="agent.members",
        route="GET /v1/agent/members",
        handler=agent.members,
        cost=Cost.ROWS,
        description=(
            "Lists the members that the agent knows by gossip. Each has `Name`, `Addr`, `Port`, "
            "`Tags` and a `Status`: 1 alive, 2 leaving, 3 left or 4 failed."
        ),
        needs=[],
        filtered_by=["node:read on the node"],
        supports=Supports.FILTER,
        traits=Trait.IGNORES_NAMESPACE,
        parameters=[
            QueryParameter("wan", Literal[True], "`1` lists the WAN pool, which only servers have"),
            QueryParameter("segment", str, "Only empty or `_all`"),
        ],
        returns=list[AgentMember],
    ),
    ApiOperation(
        id="agent.metrics",
        route="GET /v1/agent/metrics",
        handler=agent.metrics,
        cost=Cost.ROWS,
        description=(
            "Returns the agent's metrics. `Gauges`, `Counters` and `Samples` cover the last whole "
            "[interval of 10 s](metrics.md)."
        ),
        needs=["agent:read on the agent"],
        traits=Trait.IGNORES_NAMESPACE,
        parameters=[
            QueryParameter(
                "format",
                Literal["prometheus"],
                "`prometheus` returns totals as text. Without "
                "`telemetry.prometheus_retention_time`, that gets 415",
                returns=TEXT,
            )
        ],
        returns=MetricsSummary,
        statuses=[ResponseStatus(415, "The format of Prometheus is not enabled.")],
    ),
    ApiOperation(
        id="agent.stream_metrics",
        route="GET /v1/agent/metrics/stream",
        handler=agent.metrics_stream,
        cost=Cost.ROWS,
        description="Streams the metrics, as one JSON document every 10 s.",
        needs=["agent:read on the agent"],
        returns=Media("application/json", is_stream=True, item=MetricsSummary),
    ),
    ApiOperation(
        id="agent.monitor",
        route="GET /v1/agent/monitor",
        handler=agent.monitor,
        cost=Cost.POINT,
        description="Streams the agent's log.",
        needs=["agent:read on the agent"],
        traits=Trait.IGNORES_NAMESPACE,
        parameters=[
            QueryParameter("loglevel", str, "The lowest level to send. The default is `info`"),
            QueryParameter("logjson", PRESENCE, "Sends JSON lines"),
        ],
        returns=Media("text/plain", is_stream=True),
    ),
    ApiOperation(
        id="agent.reload",
        route="PUT /v1/agent/reload",
        handler=agent.reload,
        cost=Cost.WRITE,
        description=(
            "Reads the configuration again. Only [some settings](settings.md) change without a "
            "restart."
        ),
        needs=["agent:write on the agent"],
        traits=Trait.IGNORES_NAMESPACE,
        returns=None,
    ),
    ApiOperation(
        id="agent.maintenance",
        route="PUT /v1/agent/maintenance",
        handler=agent.maintenance,
        cost=Cost.WRITE,
        description=(
            "Starts or ends the maintenance of the node. A critical check then takes all its "
            "services out of use, also after a restart."
        ),
        needs=["node:write on the agent"],
        traits=Trait.IGNORES_NAMESPACE,
        parameters=[
            QueryParameter("enable", bool, "`true` or `false`", is_required=True),
            QueryParameter("reason", str, "A note for the check"),
        ],
        returns=None,
        example_query="enable=false",
    ),
    ApiOperation(
        id="agent.join",
        route="PUT /v1/agent/join/:address",
        handler=agent.join,
        cost=Cost.EVERYBODY,
        description="Joins the gossip pool of another agent.",
        needs=["agent:write on the agent"],
        traits=Trait.IGNORES_NAMESPACE,
        parameters=[
            QueryParameter(
                "wan",
                Literal[True],
                "`1` joins the WAN pool. That is refused in a federation through gateways",
            )
        ],
        returns=None,
    ),
    ApiOperation(
        id="agent.leave",
        route="PUT /v1/agent/leave",
        handler=agent.leave,
        cost=Cost.EVERYBODY,
        description="Leaves the cluster gracefully, and stops the agent.",
        needs=["agent:write on the agent"],
        traits=Trait.IGNORES_NAMESPACE,
        returns=None,
    ),
    ApiOperation(
        id="agent.force_leave",
        route="PUT /v1/agent/force-leave/:member",
        handler=agent.force_leave,
        cost=Cost.EVERYBODY,
        description="Marks a failed member as left, which removes it from the catalog.",
        needs=["operator:write"],
        traits=Trait.IGNORES_NAMESPACE,
        parameters=[
            QueryParameter("prune", PRESENCE, "Also removes it from the list of members"),
            QueryParameter(
                "wan",
                PRESENCE,
                "Affects only the WAN pool, where members are named `NODE.DATACENTER`",
            ),
        ],
        returns=None,
    ),
    ApiOperation(
        id="agent.set_token",
        route="PUT /v1/agent/token/:use",
        handler=legacy.agent_token,
        cost=Cost.WRITE,
        description=(
            "Replaces one of the agent's own tokens. `:use` is `default`, `agent`, "
            "`agent_recovery`, `replication`, `dns` or `config_file_service_registration`, as in "
            "the [settings](settings.md#acl)."
        ),
        needs=["agent:write on the agent"],
        traits=Trait.NEEDS_ACLS | Trait.IGNORES_NAMESPACE,
        body=AgentTokenUpdate,
        returns=None,
        statuses=[NOT_FOUND],
        example_body='{"Token": "$SECRET_ID"}',
    ),
)
