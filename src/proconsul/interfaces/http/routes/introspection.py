"""The operations for profiles and for the description of the API."""

from typing import Annotated, Any

from msgspec import Meta

from proconsul.domain.base import Uint64
from proconsul.interfaces.http import pprof
from proconsul.interfaces.http.operation import (
    BYTES,
    NOT_FOUND,
    TEXT,
    ApiOperation,
    Deferred,
    QueryParameter,
    ResponseStatus,
    Trait,
)
from proconsul.rpc.table import Cost

OPERATIONS = (
    ApiOperation(
        id="agent.profile",
        route="GET /debug/pprof/:profile",
        handler=pprof.pprof,
        cost=Cost.ROWS,
        description=(
            "Returns a profile for `go tool pprof`. `:profile` is `profile` for CPU time, `heap`, "
            "or `goroutine` for tasks. Without ACLs, it needs `enable_debug`."
        ),
        needs=["operator:read"],
        parameters=[
            QueryParameter(
                "seconds",
                Annotated[int, Meta(ge=1, le=300)],
                "The length of a CPU profile: 30 by default, and at most 300",
            ),
            QueryParameter("debug", Uint64, "`1` lists the tasks as text", returns=TEXT),
        ],
        returns=BYTES,
        statuses=[ResponseStatus(401, "Neither ACLs nor `enable_debug` are enabled."), NOT_FOUND],
        example_query="debug=1",
    ),
    ApiOperation(
        id="agent.openapi",
        route="GET /v1/openapi.json",
        handler=Deferred("proconsul.interfaces.http.openapi.serving", "serve"),
        cost=Cost.ROWS,
        description="Returns the OpenAPI 3.1 description of this API. Consul lacks this route.",
        needs=[],
        traits=Trait.IGNORES_NAMESPACE,
        returns=dict[str, Any],
    ),
)
