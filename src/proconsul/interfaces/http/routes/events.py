"""The operations for user events."""

from proconsul.interfaces.http import ops
from proconsul.interfaces.http.operation import (
    BYTES,
    ApiOperation,
    QueryParameter,
    Supports,
    Trait,
)
from proconsul.interfaces.http.shapes.agent import CustomEvent
from proconsul.rpc.table import Cost

OPERATIONS = (
    ApiOperation(
        id="event.fire",
        route="PUT /v1/event/fire/:event",
        handler=ops.event_fire,
        cost=Cost.EVERYBODY,
        description=(
            "Gossips an event to the agents of a datacenter. The body is a short payload. Neither "
            "delivery nor order is guaranteed. The response has the event's `ID`."
        ),
        needs=["event:write on the event"],
        supports=Supports.DC,
        traits=Trait.IGNORES_NAMESPACE,
        parameters=[
            QueryParameter(
                "node", str, "Only agents whose name matches this regular expression receive it"
            ),
            QueryParameter("service", str, "Only agents with a service that matches"),
            QueryParameter(
                "tag", str, "With `service`: only agents where that service has a tag that matches"
            ),
        ],
        body=BYTES,
        returns=CustomEvent,
        example_body="v1.4.2",
    ),
    ApiOperation(
        id="event.list",
        route="GET /v1/event/list",
        handler=ops.event_list,
        cost=Cost.ROWS,
        description=(
            "Lists the recent events that this agent received. Each has `ID`, `Name`, `LTime` and "
            "a `Payload` in base64. The index is a hash, so it may fall."
        ),
        needs=[],
        filtered_by=["event:read on the event"],
        supports=Supports.BLOCKING,
        traits=Trait.IGNORES_NAMESPACE,
        parameters=[QueryParameter("name", str, "Only events with this name")],
        returns=list[CustomEvent],
    ),
)
