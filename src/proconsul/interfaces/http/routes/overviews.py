"""The operations for the console and for Consul's UI."""

from typing import Any

from proconsul.domain.catalog.types import NodeInfo
from proconsul.domain.kv.sharing import KeySharing
from proconsul.domain.mesh.intentions.types import Intention
from proconsul.interfaces.http import metrics_proxy, ui, ui_mesh
from proconsul.interfaces.http.operation import (
    ABSENT,
    NOT_FOUND,
    PRESENCE,
    ApiOperation,
    QueryParameter,
    ResponseStatus,
    Supports,
    Trait,
)
from proconsul.interfaces.http.routes.parameters import (
    PEER,
)
from proconsul.interfaces.http.shapes.overviews import (
    CatalogHealth,
    ConsoleInfo,
    ServiceOverview,
    TopologyOverview,
)
from proconsul.rpc.table import Cost

OPERATIONS = (
    ApiOperation(
        id="overview.nodes",
        route="GET /v1/internal/ui/nodes",
        handler=ui.nodes,
        cost=Cost.ROWS,
        description=(
            "Lists the nodes, each with its `Services` and `Checks`. The nodes imported from peers "
            "follow, with a `PeerName`."
        ),
        needs=[],
        filtered_by=["service:read on the service", "node:read on the node"],
        supports=Supports.READ_OPTIONS | Supports.FILTER,
        traits=Trait.ERRORS_HAVE_INDEX,
        returns=list[NodeInfo],
    ),
    ApiOperation(
        id="overview.node",
        route="GET /v1/internal/ui/node/:node",
        handler=ui.node,
        cost=Cost.ROWS,
        description="Returns one node with its `Services` and `Checks`, or 404.",
        needs=[],
        filtered_by=["service:read on the service", "node:read on the node"],
        supports=Supports.READ_OPTIONS,
        traits=Trait.ERRORS_HAVE_INDEX,
        parameters=[PEER],
        returns=NodeInfo,
        statuses=[ABSENT],
    ),
    ApiOperation(
        id="overview.services",
        route="GET /v1/internal/ui/services",
        handler=ui.services,
        cost=Cost.ROWS,
        description=(
            "Summarises each service. A row has `Name`, `Tags`, `Nodes`, `InstanceCount`, "
            "`ChecksPassing`, `ChecksWarning` and `ChecksCritical`, and an imported service has a "
            "`PeerName`. A filter sees the rows of `/v1/health/service`."
        ),
        needs=[],
        filtered_by=["service:read on the service", "node:read on the node"],
        supports=Supports.READ_OPTIONS | Supports.FILTER,
        traits=Trait.ERRORS_HAVE_INDEX,
        parameters=[PEER],
        returns=list[ServiceOverview],
    ),
    ApiOperation(
        id="overview.exported_services",
        route="GET /v1/internal/ui/exported-services",
        handler=ui.exported_services,
        cost=Cost.ROWS,
        description="Lists the services that are exported to one peer, each with its `Name`.",
        needs=[],
        filtered_by=["service:read on the service"],
        supports=Supports.READ_OPTIONS,
        traits=Trait.ERRORS_HAVE_INDEX,
        parameters=[QueryParameter("peer", str, "The name of the peering", is_required=True)],
        returns=list[ServiceOverview],
        example_query="peer=acme",
    ),
    ApiOperation(
        id="overview.catalog",
        route="GET /v1/internal/ui/catalog-overview",
        handler=ui_mesh.catalog_overview,
        cost=Cost.ROWS,
        description="Counts nodes, instances and checks by their health.",
        needs=[],
        filtered_by=["service:read on the service", "node:read on the node"],
        supports=Supports.READ_OPTIONS | Supports.FILTER,
        returns=CatalogHealth,
    ),
    ApiOperation(
        id="overview.gateway_services",
        route="GET /v1/internal/ui/gateway-services-nodes/:gateway",
        handler=ui.gateway_services,
        cost=Cost.ROWS,
        description="Summarises the services behind a gateway.",
        needs=["service:read on the gateway"],
        filtered_by=["service:read on the service", "node:read on the node"],
        supports=Supports.READ_OPTIONS,
        traits=Trait.ERRORS_HAVE_INDEX,
        returns=list[ServiceOverview],
    ),
    ApiOperation(
        id="overview.gateway_intentions",
        route="GET /v1/internal/ui/gateway-intentions/:gateway",
        handler=ui_mesh.gateway_intentions,
        cost=Cost.ROWS,
        description="Lists the intentions for the services behind a gateway.",
        needs=["service:read on the gateway"],
        filtered_by=["service:read on the service"],
        supports=Supports.READ_OPTIONS | Supports.FILTER,
        returns=list[Intention],
    ),
    ApiOperation(
        id="overview.service_topology",
        route="GET /v1/internal/ui/service-topology/:service",
        handler=ui_mesh.service_topology,
        cost=Cost.ROWS,
        description=(
            "Returns the `Upstreams` and `Downstreams` of a service, from registrations and "
            "intentions. It shows only those that have instances in the same datacenter."
        ),
        needs=["service:read on the service"],
        acl_note="It shows only the services and nodes that the token may read.",
        supports=Supports.READ_OPTIONS | Supports.FILTER,
        returns=TopologyOverview,
    ),
    ApiOperation(
        id="overview.metrics_proxy",
        route="GET /v1/internal/ui/metrics-proxy/:path",
        handler=metrics_proxy.metrics_proxy,
        cost=Cost.ROWS,
        description=(
            "Forwards a query to the metrics backend, with its parameters. It gets 404 without "
            "[`ui_config.metrics_proxy`](settings.md#ui_config), 403 for a path outside the "
            "allowlist, and 502 or 504 if the backend fails. The token must be in a header."
        ),
        needs=["service:read on all services", "node:read on all nodes"],
        returns=Any,
        statuses=[
            NOT_FOUND,
            ResponseStatus(502, "The backend has failed."),
            ResponseStatus(504, "The backend did not respond in time."),
        ],
        example_query="query=up",
    ),
    ApiOperation(
        id="overview.key_sharing",
        route="GET /v1/internal/key-sharing",
        handler=ui.key_sharing,
        cost=Cost.POINT,
        description=(
            "Says what a write would do to [shared keys](../how-to/shared-data.md#share-keys): which "
            "`Prefixes` it changes, and which datacenters it is `CopiedTo`. For a copy, `ReadOnly` "
            "has the refusal. Consul lacks this route."
        ),
        needs=["key:read on the key"],
        acl_note="With `recurse`, it needs `key:write` on the whole prefix.",
        supports=Supports.DC,
        parameters=[
            QueryParameter("key", str, "The key, which need not exist"),
            QueryParameter(
                "recurse", PRESENCE, "Asks about deleting all keys that begin with `key`"
            ),
        ],
        returns=KeySharing,
        statuses=[ResponseStatus(501, "A server runs Consul or an older release.")],
        example_query="key=app/color",
    ),
    ApiOperation(
        id="overview.console",
        route="GET /v1/internal/console",
        handler=ui.console,
        cost=Cost.POINT,
        description=(
            "Returns what the console needs at its start, such as the `Datacenter` and the "
            "`PrimaryDatacenter`. It exists only with `ui_config.enabled`."
        ),
        needs=[],
        traits=Trait.NEEDS_CONSOLE,
        returns=ConsoleInfo,
        statuses=[NOT_FOUND],
    ),
)
