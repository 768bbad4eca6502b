"""The operations for the catalog."""

from proconsul.domain.catalog.types import (
    DeregisterRequest,
    Node,
    NodeServiceList,
    NodeServices,
    RegisterRequest,
    ServiceNode,
)
from proconsul.domain.mesh.gateways import GatewayService
from proconsul.interfaces.http import catalog
from proconsul.interfaces.http.operation import (
    ApiOperation,
    Supports,
    Trait,
)
from proconsul.interfaces.http.routes.parameters import (
    MERGE_CENTRAL_CONFIG,
    NEAR,
    NODE_META,
    PEER,
    TAG,
)
from proconsul.rpc.table import Cost

OPERATIONS = (
    ApiOperation(
        id="catalog.datacenters",
        route="GET /v1/catalog/datacenters",
        handler=catalog.datacenters,
        cost=Cost.POINT,
        description="Lists the names of all datacenters, the nearest first.",
        needs=[],
        supports=Supports.CACHED,
        traits=Trait.IGNORES_NAMESPACE,
        returns=list[str],
    ),
    ApiOperation(
        id="catalog.nodes",
        route="GET /v1/catalog/nodes",
        handler=catalog.nodes,
        cost=Cost.ROWS,
        description=(
            "Lists the nodes. Each has `ID`, `Node`, `Address`, `Datacenter`, `TaggedAddresses` "
            "and `Meta`."
        ),
        needs=[],
        filtered_by=["node:read on the node"],
        supports=Supports.READ_OPTIONS | Supports.FILTER,
        traits=Trait.IGNORES_NAMESPACE | Trait.ERRORS_HAVE_INDEX,
        parameters=[NEAR, NODE_META, PEER],
        returns=list[Node],
    ),
    ApiOperation(
        id="catalog.services",
        route="GET /v1/catalog/services",
        handler=catalog.services,
        cost=Cost.ROWS,
        description=(
            "Returns the names of all services, each with the tags of its instances. A filter sees "
            "the rows of `/v1/catalog/service`."
        ),
        needs=[],
        filtered_by=["service:read on the service"],
        supports=Supports.READ_OPTIONS | Supports.CACHED | Supports.FILTER,
        traits=Trait.ERRORS_HAVE_INDEX,
        parameters=[NODE_META, PEER],
        returns=dict[str, list[str] | None],
    ),
    ApiOperation(
        id="catalog.service",
        route="GET /v1/catalog/service/:service",
        handler=catalog.service,
        cost=Cost.ROWS,
        description=(
            "Lists the instances of a service, whatever their health. Each has the fields of its "
            "node, and `ServiceID`, `ServiceName`, `ServiceAddress`, `ServicePort`, `ServiceTags` "
            "and `ServiceMeta`."
        ),
        needs=[],
        filtered_by=["service:read on the service", "node:read on the node"],
        supports=Supports.READ_OPTIONS | Supports.CACHED | Supports.FILTER,
        traits=Trait.ERRORS_HAVE_INDEX,
        parameters=[TAG, NEAR, NODE_META, MERGE_CENTRAL_CONFIG, PEER],
        returns=list[ServiceNode],
    ),
    ApiOperation(
        id="catalog.connect",
        route="GET /v1/catalog/connect/:service",
        handler=catalog.connect,
        cost=Cost.ROWS,
        description="Lists the proxies and native instances of a service, whatever their health.",
        needs=[],
        filtered_by=[
            "service:read on the service",
            "service:read on its proxy",
            "node:read on the node",
        ],
        supports=Supports.READ_OPTIONS | Supports.CACHED | Supports.FILTER,
        traits=Trait.ERRORS_HAVE_INDEX,
        parameters=[TAG, NEAR, NODE_META, MERGE_CENTRAL_CONFIG, PEER],
        returns=list[ServiceNode],
    ),
    ApiOperation(
        id="catalog.node",
        route="GET /v1/catalog/node/:node",
        handler=catalog.node,
        cost=Cost.ROWS,
        description=(
            "Returns a `Node` and its `Services` by ID. It is `null` for an unknown node. A filter "
            "selects services."
        ),
        needs=[],
        filtered_by=["service:read on the service", "node:read on the node"],
        supports=Supports.READ_OPTIONS | Supports.FILTER,
        traits=Trait.ERRORS_HAVE_INDEX,
        parameters=[PEER],
        returns=NodeServices | None,
    ),
    ApiOperation(
        id="catalog.node_services",
        route="GET /v1/catalog/node-services/:node",
        handler=catalog.node_services,
        cost=Cost.ROWS,
        description="Returns a `Node` and its `Services` as a list. A filter selects services.",
        needs=[],
        filtered_by=["service:read on the service", "node:read on the node"],
        supports=Supports.READ_OPTIONS | Supports.FILTER,
        traits=Trait.ERRORS_HAVE_INDEX,
        parameters=[MERGE_CENTRAL_CONFIG, PEER],
        returns=NodeServiceList,
    ),
    ApiOperation(
        id="catalog.gateway_services",
        route="GET /v1/catalog/gateway-services/:gateway",
        handler=catalog.gateway_services,
        cost=Cost.ROWS,
        description=(
            "Lists the services behind an ingress or terminating gateway. Each row has `Gateway`, "
            "`Service`, `GatewayKind` and the settings from the config entry."
        ),
        needs=["service:read on the gateway"],
        filtered_by=["service:read on the service"],
        supports=Supports.READ_OPTIONS,
        traits=Trait.ERRORS_HAVE_INDEX,
        returns=list[GatewayService] | None,
    ),
    ApiOperation(
        id="catalog.register",
        route="PUT /v1/catalog/register",
        handler=catalog.register,
        cost=Cost.WRITE,
        description=(
            "Writes a node, a service or checks directly. Use it for machines without an agent, "
            "because an agent undoes foreign changes of its node. It returns `true`."
        ),
        needs=["node:write on the node that is written", "service:write on the service"],
        body=RegisterRequest,
        returns=bool,
        example_body=(
            '{"Node": "legacy1", "Address": "10.0.0.9", "Service": {"Service": "web", "Port": 80}}'
        ),
    ),
    ApiOperation(
        id="catalog.deregister",
        route="PUT /v1/catalog/deregister",
        handler=catalog.deregister,
        cost=Cost.WRITE,
        description="Removes a node, an instance or a check. It returns `true`.",
        needs=["node:write on the node that is written"],
        acl_note="For an instance or its check, `service:write` is enough.",
        body=DeregisterRequest,
        returns=bool,
        example_body='{"Node": "legacy1"}',
    ),
)
