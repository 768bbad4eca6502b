"""The operations for the health of instances."""

from proconsul.domain.catalog.types import CheckServiceNode, HealthCheck
from proconsul.interfaces.http import health
from proconsul.interfaces.http.operation import (
    ApiOperation,
    Supports,
    Trait,
)
from proconsul.interfaces.http.routes.parameters import (
    MERGE_CENTRAL_CONFIG,
    NEAR,
    NODE_META,
    PASSING,
    PEER,
    TAG,
)
from proconsul.rpc.table import Cost

OPERATIONS = (
    ApiOperation(
        id="health.service",
        route="GET /v1/health/service/:service",
        handler=health.service,
        cost=Cost.ROWS,
        description=(
            "Lists the instances of a service with their health. Each row has `Node`, `Service` "
            "and `Checks`. Connect to `Service.Port` at `Service.Address`, or at `Node.Address` if "
            "that is empty."
        ),
        needs=[],
        filtered_by=["service:read on the service", "node:read on the node"],
        supports=Supports.READ_OPTIONS | Supports.CACHED | Supports.FILTER,
        traits=Trait.ERRORS_HAVE_INDEX,
        parameters=[PASSING, TAG, NEAR, NODE_META, MERGE_CENTRAL_CONFIG, PEER],
        returns=list[CheckServiceNode],
        example_query="passing",
    ),
    ApiOperation(
        id="health.connect",
        route="GET /v1/health/connect/:service",
        handler=health.connect,
        cost=Cost.ROWS,
        description=(
            "Lists the proxies and native instances that accept mesh calls for a service. Each row "
            "has `Node`, `Service` and `Checks`."
        ),
        needs=["service:read on the service"],
        filtered_by=["service:read on its proxy", "node:read on the node"],
        supports=Supports.READ_OPTIONS | Supports.CACHED | Supports.FILTER,
        traits=Trait.ERRORS_HAVE_INDEX,
        parameters=[PASSING, TAG, NEAR, NODE_META, MERGE_CENTRAL_CONFIG, PEER],
        returns=list[CheckServiceNode],
    ),
    ApiOperation(
        id="health.ingress",
        route="GET /v1/health/ingress/:service",
        handler=health.ingress,
        cost=Cost.ROWS,
        description=(
            "Lists the ingress gateways that offer a service. Each row has `Node`, `Service` and "
            "`Checks`."
        ),
        needs=["service:read on the service"],
        filtered_by=["service:read on the gateway", "node:read on the node"],
        supports=Supports.READ_OPTIONS | Supports.CACHED | Supports.FILTER,
        traits=Trait.ERRORS_HAVE_INDEX,
        parameters=[PASSING, NEAR, NODE_META],
        returns=list[CheckServiceNode],
    ),
    ApiOperation(
        id="health.checks",
        route="GET /v1/health/checks/:service",
        handler=health.checks,
        cost=Cost.ROWS,
        description=(
            "Lists the checks of a service. Each has `Node`, `CheckID`, `Name`, `Status`, "
            "`Output`, `ServiceID` and `ServiceName`."
        ),
        needs=[],
        filtered_by=["service:read on the service", "node:read on the node"],
        supports=Supports.READ_OPTIONS | Supports.FILTER,
        traits=Trait.ERRORS_HAVE_INDEX,
        parameters=[NEAR, NODE_META, PEER],
        returns=list[HealthCheck],
    ),
    ApiOperation(
        id="health.node",
        route="GET /v1/health/node/:node",
        handler=health.node,
        cost=Cost.ROWS,
        description="Lists the checks of a node and of its services.",
        needs=[],
        filtered_by=["service:read on the service", "node:read on the node"],
        acl_note="Checks of the node itself need only `node:read`.",
        supports=Supports.READ_OPTIONS | Supports.FILTER,
        traits=Trait.ERRORS_HAVE_INDEX,
        parameters=[PEER],
        returns=list[HealthCheck],
    ),
    ApiOperation(
        id="health.state",
        route="GET /v1/health/state/:state",
        handler=health.state,
        cost=Cost.ROWS,
        description=(
            "Lists the checks with one status. `:state` is `passing`, `warning`, `critical` or "
            "`any`."
        ),
        needs=[],
        filtered_by=["service:read on the service", "node:read on the node"],
        acl_note="Checks of a node itself need only `node:read`.",
        supports=Supports.READ_OPTIONS | Supports.FILTER,
        traits=Trait.ERRORS_HAVE_INDEX,
        parameters=[NEAR, NODE_META, PEER],
        returns=list[HealthCheck],
    ),
)
