"""The operations for reports about a federation."""

from proconsul.domain.catalog.types import CheckServiceNode
from proconsul.domain.diagnosis.history import HistoryReport
from proconsul.domain.diagnosis.site_report import FindingsReport
from proconsul.domain.federation.states import FederationState
from proconsul.interfaces.http import federation, ui
from proconsul.interfaces.http.diagnostics import mesh_why, probes
from proconsul.interfaces.http.operation import (
    ABSENT,
    PRESENCE,
    TEXT,
    ApiOperation,
    Deferred,
    QueryParameter,
    Supports,
    Trait,
)
from proconsul.interfaces.http.routes.parameters import (
    DESTINATION,
    SOURCE,
)
from proconsul.interfaces.http.shapes.operator import FederationStateResult, MeshBarriers
from proconsul.rpc.table import Cost

OPERATIONS = (
    ApiOperation(
        id="federation.status",
        route="GET /v1/internal/federation-status",
        handler=federation.status,
        cost=Cost.EVERYBODY,
        description=(
            "Reports the route to every datacenter, or where it fails. It is the report of "
            "[`federation status`](../how-to/shared-data.md). A client passes on that of a server."
        ),
        needs=["operator:read"],
        acl_note="A server also accepts its `agent_recovery` token.",
        traits=Trait.IGNORES_NAMESPACE,
        returns=Deferred("proconsul.federation.status.status_report", "FederationStatus"),
    ),
    ApiOperation(
        id="federation.findings",
        route="GET /v1/internal/federation/findings",
        handler=Deferred("proconsul.interfaces.http.diagnostics.findings", "list_all"),
        cost=Cost.EVERYBODY,
        description=(
            "Lists the findings of each site, with the services that have no healthy instance. "
            "[The sites](diagnostics.md#the-sites) describes the response."
        ),
        needs=["operator:read"],
        acl_note="It names only the services that the token may read.",
        parameters=[
            QueryParameter("site", str, "The only datacenter whose findings are needed"),
            QueryParameter("services", bool, "Skips the probes and the inspection of machines"),
            QueryParameter("follow", bool, "The request will be repeated, so sites send changes"),
        ],
        returns=FindingsReport,
    ),
    ApiOperation(
        id="federation.metrics",
        route="GET /v1/internal/federation/metrics",
        handler=Deferred("proconsul.interfaces.http.diagnostics.findings", "metrics"),
        cost=Cost.EVERYBODY,
        description=(
            "Serves the findings of all sites to Prometheus. "
            "[Its guide](../how-to/monitoring.md#use-prometheus) lists the metrics."
        ),
        needs=["operator:read"],
        acl_note="It names only the services that the token may read.",
        returns=TEXT,
    ),
    ApiOperation(
        id="federation.matrix",
        route="GET /v1/internal/federation/matrix",
        handler=probes.matrix,
        cost=Cost.EVERYBODY,
        description=(
            "Reports which datacenter reaches which. [The matrix](diagnostics.md#the-matrix) "
            "describes the response."
        ),
        needs=["operator:read"],
        supports=Supports.BLOCKING,
        returns=Deferred("proconsul.diagnostics.overview.matrix", "MatrixReport"),
    ),
    ApiOperation(
        id="federation.test",
        route="GET /v1/internal/federation/test",
        handler=probes.path,
        cost=Cost.ROWS,
        description=(
            "Tests one path, hop by hop. [The path test](diagnostics.md#the-path-test) "
            "describes the ends and the response."
        ),
        needs=["operator:read"],
        acl_note="A test between two services needs the permissions of `mesh/why` instead.",
        parameters=[
            QueryParameter("from", str, "The start of the path", is_required=True),
            QueryParameter("to", str, "Its end", is_required=True),
        ],
        returns=Deferred("proconsul.diagnostics.calls.report", "Report"),
        example_query="from=dc1&to=dc2",
    ),
    ApiOperation(
        id="federation.links",
        route="GET /v1/internal/federation/links",
        handler=probes.links,
        cost=Cost.EVERYBODY,
        description=(
            "Reports on the links of a datacenter. It has the `Datacenters` and the `Findings` "
            "about links of [the status](diagnostics.md#the-status), and the healthy `Gateways`. "
            "It fails if that datacenter does not respond, or runs Consul."
        ),
        needs=["service:read on all services", "node:read on all nodes"],
        supports=Supports.DC,
        parameters=[
            QueryParameter("towards", str, "The only datacenter whose route is needed"),
            QueryParameter("neighbours", bool, "Routes through relays are not needed"),
        ],
        returns=Deferred("proconsul.federation.status.reports", "ProbeReport"),
    ),
    ApiOperation(
        id="federation.branches",
        route="GET /v1/internal/federation/branches",
        handler=probes.branches,
        cost=Cost.POINT,
        description="Lists the datacenters that are [branches](../how-to/branches.md).",
        needs=["service:read on all services", "node:read on all nodes"],
        returns=list[str],
    ),
    ApiOperation(
        id="federation.servers",
        route="GET /v1/internal/federation/servers",
        handler=probes.servers,
        cost=Cost.EVERYBODY,
        description=(
            "Reports on the servers of a datacenter. `Advice` lists "
            "[findings](diagnostics.md#findings), root causes first. `Health` and "
            "`FailureTolerance` are null without a leader. If a server is silent or runs Consul, "
            "its `Problem` says why `Raft`, `Disk` and `Metrics` are missing. A metric has a pair "
            "of Unix seconds and a value for every 10 s of the last minute, so ask every 5 to 10 "
            "s."
        ),
        needs=["operator:read"],
        supports=Supports.DC,
        returns=Deferred("proconsul.diagnostics.overview.server_rows", "Overview"),
    ),
    ApiOperation(
        id="federation.services",
        route="GET /v1/internal/federation/services",
        handler=ui.services_everywhere,
        cost=Cost.ROWS,
        description=(
            "Lists the services of all datacenters. `Instances` counts those that are passing, "
            "warning and critical, including the checks of their sidecars. A datacenter's "
            "`Status` is `ok`, `loading`, `unreachable`, `offline` or `denied`. `Unknown` names "
            "the unreachable datacenters that had the service, because servers remember about "
            "10,000 names for each. The index is valid only for this agent and token. An agent "
            "follows 32 tokens, and further ones get 429."
        ),
        needs=[],
        filtered_by=["service:read on the service", "node:read on the node"],
        supports=Supports.BLOCKING,
        returns=Deferred("proconsul.diagnostics.inventory.service_list", "FederatedServices"),
    ),
    ApiOperation(
        id="federation.calls",
        route="GET /v1/internal/federation/calls",
        handler=Deferred("proconsul.interfaces.http.diagnostics.inventory", "calls"),
        cost=Cost.ROWS,
        description=(
            "Lists which service calls which. It has the upstreams of sidecars and ingress "
            "gateways, but no calls from peers. A target's `Role` is `used`, `standby`, `skipped` "
            "(unreachable), `absent` or `drained`. Its `Decision` is `allow`, `deny`, `depends` "
            "(on the HTTP request) or `unknown`. `Gaps` has the datacenters that did not respond "
            "within two seconds. It reads all catalogs, so repeat it at most every ten seconds."
        ),
        needs=["service:read on any service", "node:read on any node"],
        acl_note="It shows only the services, nodes, intentions and queries that the token may read.",
        parameters=[QueryParameter("service", str, "Only the calls of this service")],
        returns=Deferred("proconsul.diagnostics.inventory.calls", "CallsReport"),
    ),
    ApiOperation(
        id="federation.what_if",
        route="GET /v1/internal/federation/what-if",
        handler=Deferred("proconsul.interfaces.http.diagnostics.inventory", "what_if"),
        cost=Cost.ROWS,
        description=(
            "Predicts the effects of a loss. Give at least one parameter; each may be repeated. "
            "[What if](diagnostics.md#what-if) describes the response."
        ),
        needs=["operator:read"],
        acl_note="It is filtered like the calls.",
        parameters=[
            QueryParameter("datacenter", list[str], "A lost datacenter"),
            QueryParameter("server", list[str], "A lost server, as `DC/NODE`"),
            QueryParameter("machine", list[str], "A lost server or client, as `DC/NODE`"),
            QueryParameter("gateway", list[str], "A lost gateway, as `DC/NODE`"),
            QueryParameter(
                "link", list[str], "A link that is broken in both directions, as `DC/DC`"
            ),
        ],
        returns=Deferred("proconsul.diagnostics.inventory.what_if", "Prediction"),
        example_query="datacenter=dc1",
    ),
    ApiOperation(
        id="federation.impact",
        route="GET /v1/internal/federation/impact",
        handler=Deferred("proconsul.interfaces.http.diagnostics.inventory", "impact"),
        cost=Cost.ROWS,
        description=(
            "Lists the services and calls that depend on links between datacenters. The `Causes` "
            "of [the matrix](diagnostics.md#the-matrix) name such links. `RemainsIn` and "
            "`FailsOverTo` name the datacenters that can take over. These are dependencies and "
            "not measurements, so sidecars may still reach the instances that they know."
        ),
        needs=["operator:read"],
        acl_note="It is filtered like the calls.",
        parameters=[
            QueryParameter(
                "links", str, "Pairs of datacenters, such as `dc1/dc3,dc2/dc3`", is_required=True
            )
        ],
        returns=Deferred("proconsul.diagnostics.inventory.impact", "Impact"),
        example_query="links=dc1/$DATACENTER",
    ),
    ApiOperation(
        id="federation.history",
        route="GET /v1/internal/federation/history",
        handler=Deferred("proconsul.interfaces.http.diagnostics.findings", "history"),
        cost=Cost.EVERYBODY,
        description=(
            "Lists when the findings of each site began and ended, and who did what. [The "
            "history](diagnostics.md#the-history) describes the response."
        ),
        needs=["operator:read"],
        acl_note=(
            "It names only the services, peers and changed objects that the token may read. With "
            "`kind`, only those permissions are needed, except by the anonymous token."
        ),
        parameters=[
            QueryParameter("site", str, "The only datacenter whose history is needed"),
            QueryParameter("service", str, "The only service whose findings are needed"),
            QueryParameter("since", str, "A duration before now, or a time in RFC 3339"),
            QueryParameter("until", str, "The end of the period, in the same form"),
            QueryParameter("kind", str, "Lists only the primary's changes to objects of this kind"),
            QueryParameter("person", str, "Lists only what this person did, and no findings"),
            QueryParameter("hide-routine", bool, "Leaves out the changes with `IsRoutine`"),
        ],
        returns=HistoryReport,
    ),
    ApiOperation(
        id="federation.certificates",
        route="GET /v1/internal/certificates",
        handler=Deferred("proconsul.interfaces.http.diagnostics.inventory", "certificates"),
        cost=Cost.ROWS,
        description=(
            "Lists what expires in all datacenters, soonest first. `Status` is `ok`, `ends-soon`, "
            "`expired`, `not-yet-valid` or `retired`. A certificate ends soon in its last 28 "
            "days, or in the last 40% of its life if that is shorter. `SignedBy` is the `ID` of "
            "another row, and `Rotation` counts the leaves that the present CA has signed. Each "
            "agent reports about 100 certificates at most. Those of Consul's agents, and files "
            "that only Envoy reads, are missing."
        ),
        needs=["operator:read"],
        acl_note="It is filtered by `node:read`, `service:read` and `acl:read`.",
        returns=Deferred("proconsul.diagnostics.inventory.certificates", "CertificatesReport"),
    ),
    ApiOperation(
        id="peering.status",
        route="GET /v1/internal/peering-status",
        handler=probes.peering_status,
        cost=Cost.ROWS,
        description=(
            "Diagnoses the cluster peerings of a datacenter. A peer's `Health` is the worst state "
            "of its `Problems`, which are [findings](diagnostics.md#findings). The peer chooses "
            "`Addresses`, `TrustDomain`, `Imported` and parts of a `Reason`, so escape them."
        ),
        needs=["peering:read"],
        acl_note="It uses only the upstreams, config entries and intentions that the token may read.",
        supports=Supports.DC,
        returns=Deferred("proconsul.peering.status.report", "PeeringReport"),
    ),
    ApiOperation(
        id="mesh.why",
        route="GET /v1/internal/mesh/why",
        handler=mesh_why.why,
        cost=Cost.ROWS,
        description=(
            "Explains how a call travels, or why it fails. The status is 200 for every "
            "[`Verdict`](../how-to/troubleshoot.md#a-call-fails). `Problem` is the hop to look at "
            "first, or null. `Caveat` says why real calls do not confirm `works`, and `Assumption` "
            "is set if the verdict holds only for `connect dial`. Each of the `Paths` has a "
            "`Target`, a `Verdict`, its `Hops` and a `Role`: `used`, `skipped`, `standby`, `absent` "
            "or `drained`. A hop has the fields of a finding, a `Verdict` and `Details`."
        ),
        needs=[],
        acl_note=(
            "It uses only the services, nodes and intentions that the token may read, and names "
            "the missing rules."
        ),
        supports=Supports.DC,
        parameters=[
            SOURCE,
            DESTINATION,
            QueryParameter("upstream-dc", str, "The datacenter that the caller's upstream names"),
            QueryParameter("peer", str, "The peer that the caller's upstream names"),
            QueryParameter("source-peer", str, "The peer in which the caller runs"),
            QueryParameter(
                "dial", PRESENCE, "The caller uses `connect dial`, even if it has a sidecar"
            ),
        ],
        returns=Deferred("proconsul.diagnostics.calls.report", "Report"),
        example_query="source=web&destination=db",
    ),
    ApiOperation(
        id="mesh.barriers",
        route="GET /v1/internal/mesh/barriers",
        handler=federation.barriers,
        cost=Cost.ROWS,
        description="Says which calls must take this datacenter's gateways. `connect dial` asks it.",
        needs=[],
        returns=MeshBarriers,
    ),
    ApiOperation(
        id="mesh.edge",
        route="GET /v1/internal/mesh/edge",
        handler=Deferred("proconsul.interfaces.http.diagnostics.edge", "overview"),
        cost=Cost.ROWS,
        description=(
            "Reports on the API gateways of all datacenters, or of the one that `dc` names. "
            "It lists `Gateways` with their `Listeners`, `Routes`, and `Certificates` with "
            "`ValidUntil` in Unix seconds. `Problems` has findings with the `Kind` and `Name` of an "
            "entry, and `Gaps` the datacenters that could not be asked. For monitoring, alert "
            "unless both are empty."
        ),
        needs=["service:read on all services", "node:read on all nodes"],
        supports=Supports.DC,
        returns=Deferred("proconsul.diagnostics.edge.report", "EdgeReport"),
    ),
    ApiOperation(
        id="mesh.why_url",
        route="GET /v1/internal/mesh/why-url",
        handler=Deferred("proconsul.interfaces.http.diagnostics.edge", "why"),
        cost=Cost.ROWS,
        description=(
            "Explains how a request travels through an API gateway, or why it fails. "
            "The response is that of `GET /v1/internal/mesh/why`, with an empty `Source`."
        ),
        needs=[],
        acl_note="The verdict is `unknown` unless the token may read all services and nodes.",
        supports=Supports.DC,
        parameters=[
            QueryParameter("url", str, "The URL that a client requests", is_required=True),
            QueryParameter("method", str, "The method of that request, by default GET"),
            QueryParameter("header", list[str], "One of its headers, as `Name: value`"),
            QueryParameter("gateway", str, "The only gateway to consider"),
        ],
        returns=Deferred("proconsul.diagnostics.calls.report", "Report"),
        example_query="url=https://shop.example.com/cart",
    ),
    ApiOperation(
        id="mesh.traffic",
        route="GET /v1/internal/mesh/traffic",
        handler=Deferred("proconsul.interfaces.http.diagnostics.traffic", "rates"),
        cost=Cost.ROWS,
        description=(
            "Reports the current rates, errors and latency of calls in all datacenters. "
            "Each of the `Calls` has its `Source`, `Destination`, their datacenters and the "
            "`Protocol`. `Rate`, `Errors`, `Rejected` (4xx), `Forbidden` (403) and `Bytes` are "
            "per second, averaged over `WindowSeconds`. `Open` counts TCP connections, and `P50`, "
            "`P95` and `P99` are milliseconds. "
            "`LocalReply` says why an API gateway has responded itself. `Measured` "
            "lists the callers that were read, and `Gaps` has a finding for all that is missing. "
            "The first request takes about three seconds."
        ),
        needs=["service:read on any service"],
        acl_note="It shows a call only if the token may read both services.",
        parameters=[
            QueryParameter("service", str, "Only the calls from or to this service"),
            QueryParameter("datacenter", str, "Only the calls from or to this datacenter"),
        ],
        returns=Deferred("proconsul.diagnostics.traffic.report", "TrafficReport"),
    ),
    ApiOperation(
        id="mesh.metrics",
        route="GET /v1/internal/mesh/metrics",
        handler=Deferred("proconsul.interfaces.http.diagnostics.traffic", "metrics"),
        cost=Cost.ROWS,
        description=(
            "Serves the counters of all proxies to Prometheus. "
            "[Its guide](../how-to/monitoring.md#keep-a-history-of-the-traffic) lists them."
        ),
        needs=["service:read on any service", "node:read on any node"],
        acl_note="It shows only the proxies and upstreams that the token may read.",
        returns=TEXT,
    ),
    ApiOperation(
        id="federation.states",
        route="GET /v1/internal/federation-states",
        handler=federation.states,
        cost=Cost.ROWS,
        description=(
            "Lists the federation states. Each has a `Datacenter`, its `MeshGateways` and "
            "`UpdatedAt`."
        ),
        needs=["operator:read"],
        supports=Supports.READ_OPTIONS,
        traits=Trait.IGNORES_NAMESPACE | Trait.ERRORS_HAVE_INDEX,
        returns=list[FederationState],
    ),
    ApiOperation(
        id="federation.state",
        route="GET /v1/internal/federation-state/:datacenter",
        handler=federation.state,
        cost=Cost.POINT,
        description="Returns the federation `State` of one datacenter, or 404.",
        needs=["operator:read"],
        supports=Supports.READ_OPTIONS,
        traits=Trait.IGNORES_NAMESPACE | Trait.ERRORS_HAVE_INDEX,
        returns=FederationStateResult,
        statuses=[ABSENT],
    ),
    ApiOperation(
        id="federation.mesh_gateways",
        route="GET /v1/internal/federation-states/mesh-gateways",
        handler=federation.mesh_gateways,
        cost=Cost.ROWS,
        description="Returns the mesh gateways by datacenter. Each has `Node`, `Service` and `Checks`.",
        needs=[],
        filtered_by=["service:read on the mesh gateway", "node:read on the node"],
        supports=Supports.READ_OPTIONS,
        traits=Trait.IGNORES_NAMESPACE | Trait.ERRORS_HAVE_INDEX,
        returns=dict[str, list[CheckServiceNode]],
    ),
)
