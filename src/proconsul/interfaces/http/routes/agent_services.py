"""The operations for the services and checks of one agent."""

from typing import Literal

from proconsul.domain.catalog.definitions import CheckDefinition, ServiceBody
from proconsul.interfaces.http import agent_services
from proconsul.interfaces.http.operation import (
    ABSENT,
    NOT_FOUND,
    PRESENCE,
    TEXT,
    ApiOperation,
    QueryParameter,
    ResponseStatus,
    Supports,
)
from proconsul.interfaces.http.shapes.agent import AgentCheck, AgentService, AgentServiceHealth
from proconsul.rpc.table import Cost

_HEALTH_STATUSES = [
    ResponseStatus(404, "The agent has no such instance.", has_result=True),
    ResponseStatus(429, "A check has a warning.", has_result=True),
    ResponseStatus(503, "A check is critical.", has_result=True),
]

OPERATIONS = (
    ApiOperation(
        id="agent.services",
        route="GET /v1/agent/services",
        handler=agent_services.services,
        cost=Cost.ROWS,
        description="Returns the agent's services, as an object by instance ID.",
        needs=[],
        filtered_by=["service:read on the service"],
        supports=Supports.FILTER,
        returns=dict[str, AgentService],
    ),
    ApiOperation(
        id="agent.proxy_problems",
        route="GET /v1/agent/proxy-problems",
        handler=agent_services.proxy_problems,
        cost=Cost.ROWS,
        description=(
            "Returns what is left out of the resources of this node's connected Envoys, and why, "
            "as an object by proxy ID."
        ),
        needs=["service:read on all services"],
        returns=dict[str, list[str]],
    ),
    ApiOperation(
        id="agent.service",
        route="GET /v1/agent/service/:instance",
        handler=agent_services.service,
        cost=Cost.POINT,
        description=(
            "Returns one instance of this agent. A proxy includes its central defaults. An unknown "
            "ID gets 404."
        ),
        needs=["service:read on the service"],
        parameters=[
            QueryParameter("hash", str, "Waits until the `ContentHash` differs from this one"),
            QueryParameter("wait", str, "The longest wait, by default and at most `10m`"),
        ],
        returns=AgentService,
        statuses=[ABSENT],
    ),
    ApiOperation(
        id="agent.register_service",
        route="PUT /v1/agent/service/register",
        handler=agent_services.register_service,
        cost=Cost.WRITE,
        description=(
            "Registers or replaces an instance. The body is a [service "
            "definition](services.md#service). The agent keeps it across restarts."
        ),
        needs=["service:write on the service"],
        acl_note=(
            "A proxy needs it on its destination too, and a `SidecarService` on the sidecar's name."
        ),
        parameters=[
            QueryParameter(
                "replace-existing-checks",
                PRESENCE,
                "Removes the instance's checks that the body does not have",
            )
        ],
        body=ServiceBody,
        returns=None,
        example_body='{"Name": "web", "ID": "web-2", "Port": 8080, "Check": {"TTL": "30s"}}',
    ),
    ApiOperation(
        id="agent.deregister_service",
        route="PUT /v1/agent/service/deregister/:instance",
        handler=agent_services.deregister_service,
        cost=Cost.WRITE,
        description="Removes an instance, with its checks and its sidecar.",
        needs=["service:write on the service"],
        returns=None,
        statuses=[NOT_FOUND],
    ),
    ApiOperation(
        id="agent.service_maintenance",
        route="PUT /v1/agent/service/maintenance/:instance",
        handler=agent_services.service_maintenance,
        cost=Cost.WRITE,
        description=(
            "Starts or ends the maintenance of an instance. A critical check then takes it out of "
            "use."
        ),
        needs=["service:write on the service"],
        parameters=[
            QueryParameter("enable", bool, "`true` or `false`", is_required=True),
            QueryParameter("reason", str, "A note for the check"),
        ],
        returns=None,
        statuses=[NOT_FOUND],
        example_query="enable=false",
    ),
    ApiOperation(
        id="agent.health_by_id",
        route="GET /v1/agent/health/service/id/:instance",
        handler=agent_services.health_by_id,
        cost=Cost.ROWS,
        description=(
            "Reports the health of an instance, for load balancers. The status is 200 if it "
            "passes, 429 for a warning, 503 if it is critical, and 404 if it is unknown. The body "
            "has `AggregatedStatus`, `Service` and `Checks`."
        ),
        needs=["service:read on the service"],
        parameters=[
            QueryParameter(
                "format", Literal["text"], "`text` returns only the status as a word", returns=TEXT
            )
        ],
        returns=AgentServiceHealth,
        statuses=_HEALTH_STATUSES,
    ),
    ApiOperation(
        id="agent.health_by_name",
        route="GET /v1/agent/health/service/name/:service",
        handler=agent_services.health_by_name,
        cost=Cost.ROWS,
        description=(
            "Reports the health of this agent's instances of a service. The body is a list, and "
            "the status is that of the worst instance."
        ),
        needs=["service:read on the service"],
        parameters=[
            QueryParameter(
                "format", Literal["text"], "`text` returns only the status as a word", returns=TEXT
            )
        ],
        returns=list[AgentServiceHealth],
        statuses=_HEALTH_STATUSES,
    ),
    ApiOperation(
        id="agent.checks",
        route="GET /v1/agent/checks",
        handler=agent_services.checks,
        cost=Cost.ROWS,
        description="Returns the agent's checks, as an object by check ID.",
        needs=[],
        filtered_by=["service:read on the service"],
        acl_note="Checks of the node need `node:read` instead.",
        supports=Supports.FILTER,
        returns=dict[str, AgentCheck],
    ),
    ApiOperation(
        id="agent.register_check",
        route="PUT /v1/agent/check/register",
        handler=agent_services.register_check,
        cost=Cost.WRITE,
        description="Registers or replaces a check. The body is a [check definition](services.md#check).",
        needs=["service:write on the service"],
        acl_note="A check of the node needs `node:write` instead.",
        body=CheckDefinition,
        returns=None,
        statuses=[NOT_FOUND],
        example_body='{"Name": "queue", "ServiceID": "web-2", "TTL": "10m", "Status": "passing"}',
    ),
    ApiOperation(
        id="agent.deregister_check",
        route="PUT /v1/agent/check/deregister/:check",
        handler=agent_services.deregister_check,
        cost=Cost.WRITE,
        description="Removes a check.",
        needs=["service:write on the service"],
        acl_note="A check of the node needs `node:write` instead.",
        returns=None,
        statuses=[NOT_FOUND],
    ),
    ApiOperation(
        id="agent.pass_check",
        route="PUT /v1/agent/check/pass/:check",
        handler=agent_services.pass_check,
        cost=Cost.WRITE,
        description="Sets a TTL check to passing, and restarts its TTL.",
        needs=["service:write on the service"],
        acl_note="A check of the node needs `node:write` instead.",
        parameters=[QueryParameter("note", str, "The output of the check")],
        returns=None,
        statuses=[NOT_FOUND],
    ),
    ApiOperation(
        id="agent.warn_check",
        route="PUT /v1/agent/check/warn/:check",
        handler=agent_services.warn_check,
        cost=Cost.WRITE,
        description="Sets a TTL check to warning, and restarts its TTL.",
        needs=["service:write on the service"],
        acl_note="A check of the node needs `node:write` instead.",
        parameters=[QueryParameter("note", str, "The output of the check")],
        returns=None,
        statuses=[NOT_FOUND],
    ),
    ApiOperation(
        id="agent.fail_check",
        route="PUT /v1/agent/check/fail/:check",
        handler=agent_services.fail_check,
        cost=Cost.WRITE,
        description="Sets a TTL check to critical.",
        needs=["service:write on the service"],
        acl_note="A check of the node needs `node:write` instead.",
        parameters=[QueryParameter("note", str, "The output of the check")],
        returns=None,
        statuses=[NOT_FOUND],
    ),
    ApiOperation(
        id="agent.update_check",
        route="PUT /v1/agent/check/update/:check",
        handler=agent_services.update_check,
        cost=Cost.WRITE,
        description=(
            "Sets the status and the output of a TTL check. `Status` is `passing`, `warning` or "
            "`critical`."
        ),
        needs=["service:write on the service"],
        acl_note="A check of the node needs `node:write` instead.",
        body=agent_services.CheckUpdate,
        returns=None,
        statuses=[NOT_FOUND],
        example_body='{"Status": "passing", "Output": "12 workers"}',
    ),
)
