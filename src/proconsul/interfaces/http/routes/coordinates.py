"""The operations for network coordinates."""

from proconsul.domain.catalog.coordinate import (
    CoordinateUpdateRequest,
    DatacenterMap,
    NodeCoordinate,
)
from proconsul.interfaces.http import coordinate
from proconsul.interfaces.http.operation import (
    ABSENT,
    ApiOperation,
    QueryParameter,
    ResponseStatus,
    Supports,
    Trait,
)
from proconsul.rpc.table import Cost

_DISABLED = ResponseStatus(401, "The agent has `disable_coordinates`.")

OPERATIONS = (
    ApiOperation(
        id="coordinate.datacenters",
        route="GET /v1/coordinate/datacenters",
        handler=coordinate.coordinate_datacenters,
        cost=Cost.ROWS,
        description=(
            "Lists the WAN `Coordinates` of the servers of each `Datacenter`. The distance between "
            "two coordinates estimates their round trip."
        ),
        needs=[],
        traits=Trait.IGNORES_NAMESPACE,
        returns=list[DatacenterMap],
        statuses=[_DISABLED],
    ),
    ApiOperation(
        id="coordinate.nodes",
        route="GET /v1/coordinate/nodes",
        handler=coordinate.coordinate_nodes,
        cost=Cost.ROWS,
        description="Lists the LAN coordinates of all nodes. Each row has `Node`, `Segment` and `Coord`.",
        needs=[],
        filtered_by=["node:read on the node"],
        supports=Supports.READ_OPTIONS,
        traits=Trait.IGNORES_NAMESPACE | Trait.ERRORS_HAVE_INDEX,
        parameters=[QueryParameter("segment", str, "Only the coordinates of this segment")],
        returns=list[NodeCoordinate],
        statuses=[_DISABLED],
    ),
    ApiOperation(
        id="coordinate.node",
        route="GET /v1/coordinate/node/:node",
        handler=coordinate.coordinate_node,
        cost=Cost.POINT,
        description="Lists the coordinates of one node. It gets 404 if there are none.",
        needs=["node:read on the node"],
        supports=Supports.READ_OPTIONS,
        traits=Trait.IGNORES_NAMESPACE | Trait.ERRORS_HAVE_INDEX,
        parameters=[QueryParameter("segment", str, "Only the coordinates of this segment")],
        returns=list[NodeCoordinate],
        statuses=[_DISABLED, ABSENT],
    ),
    ApiOperation(
        id="coordinate.update",
        route="PUT /v1/coordinate/update",
        handler=coordinate.coordinate_update,
        cost=Cost.WRITE,
        description="Sets the coordinate of a node that has no agent. Its values are in seconds.",
        needs=["node:write on the node"],
        supports=Supports.DC,
        traits=Trait.IGNORES_NAMESPACE,
        body=CoordinateUpdateRequest,
        returns=None,
        statuses=[_DISABLED],
        example_body=(
            '{"Node": "app1", "Coord": {"Vec": [0, 0, 0, 0, 0, 0, 0, 0], "Error": 1.5, '
            '"Adjustment": 0, "Height": 0.001}}'
        ),
    ),
)
