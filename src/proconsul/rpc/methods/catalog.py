"""The RPCs for the catalog, health, coordinates and prepared queries."""

from typing import Any

from proconsul.domain import options as o
from proconsul.domain.catalog import coordinate as co
from proconsul.domain.catalog import subscriptions as sub
from proconsul.domain.catalog import types as c
from proconsul.domain.catalog.branch_view import BranchLookupRequest
from proconsul.domain.mesh import gateways as gw
from proconsul.domain.queries import types as q
from proconsul.rpc import urgency
from proconsul.rpc.table import (
    LARGE_REQUEST_BYTES_MAX,
    Access,
    BranchAccess,
    Empty,
    Method,
    Owner,
    Routing,
    write,
)

# fmt: off
CATALOG_REGISTER = write("Catalog.Register", c.RegisterRequest, Empty,
    owner=Owner.DATACENTER, request_bytes_max=LARGE_REQUEST_BYTES_MAX, timer="consul.catalog.register",
    is_urgent=urgency.registers_for_agent_or_gateway)
CATALOG_DEREGISTER = write("Catalog.Deregister", c.DeregisterRequest, Empty,
    owner=Owner.DATACENTER, timer="consul.catalog.deregister",
    is_urgent=urgency.deregisters_for_agent)
CATALOG_LIST_DATACENTERS = Method("Catalog.ListDatacenters",
    o.DatacentersRequest, list[str] | None, Routing.HERE, is_cacheable=True)
CATALOG_LIST_NODES = Method("Catalog.ListNodes", o.DCSpecificRequest, c.IndexedNodes, is_cacheable=True,
    accepts_peer=True)
CATALOG_LIST_SERVICES = Method("Catalog.ListServices", o.DCSpecificRequest, c.IndexedServices,
    is_cacheable=True, accepts_peer=True)
CATALOG_SERVICE_LIST = Method("Catalog.ServiceList", o.DCSpecificRequest, c.IndexedServiceList,
    is_cacheable=True, accepts_peer=True)
CATALOG_SERVICE_NODES = Method("Catalog.ServiceNodes", o.ServiceSpecificRequest, c.IndexedServiceNodes,
    is_cacheable=True, is_discovery=True, accepts_peer=True)
CATALOG_NODE_SERVICES = Method("Catalog.NodeServices", o.NodeSpecificRequest, c.IndexedNodeServices,
    is_cacheable=True, is_discovery=True, accepts_peer=True)
CATALOG_NODE_SERVICE_LIST = Method("Catalog.NodeServiceList", o.NodeSpecificRequest, c.IndexedNodeServiceList,
    is_cacheable=True, accepts_peer=True)
CATALOG_GATEWAY_SERVICES = Method("Catalog.GatewayServices",
    o.ServiceSpecificRequest, gw.IndexedGatewayServices, is_cacheable=True)
CATALOG_VIRTUAL_IP = Method("Catalog.VirtualIPForService", o.ServiceSpecificRequest, str, is_cacheable=True,
    accepts_peer=True)
CATALOG_BRANCH_LOOKUP = Method("Catalog.BranchLookup", BranchLookupRequest, c.IndexedCheckServiceNodes,
    is_discovery=True, branch=BranchAccess(
        "Learns the mesh gateways, and the instances of services that an intention lets it call.",
        request_bytes_max=2048))

HEALTH_CHECKS_IN_STATE = Method("Health.ChecksInState", o.ChecksInStateRequest, c.IndexedHealthChecks,
    is_cacheable=True, accepts_peer=True)
HEALTH_NODE_CHECKS = Method("Health.NodeChecks", o.NodeSpecificRequest, c.IndexedHealthChecks,
    is_cacheable=True, accepts_peer=True)
HEALTH_SERVICE_CHECKS = Method("Health.ServiceChecks", o.ServiceSpecificRequest, c.IndexedHealthChecks,
    is_cacheable=True, accepts_peer=True)
HEALTH_SERVICE_NODES = Method("Health.ServiceNodes", o.ServiceSpecificRequest, c.IndexedCheckServiceNodes,
    is_cacheable=True, is_discovery=True, accepts_peer=True)

# Channels count their own reads. Refusing a heartbeat would turn all of them into RPCs.
SUBSCRIPTION_POLL = Method("Subscription.Poll", sub.ChannelRequest, sub.ChannelEvents, is_rate_limited=False)
SUBSCRIPTION_CHANGE = Method("Subscription.Change", sub.ChannelRequest, bool, is_rate_limited=False)

INTERNAL_NODE_INFO = Method("Internal.NodeInfo", o.NodeSpecificRequest, c.IndexedNodeDump,
    accepts_peer=True)
INTERNAL_NODE_DUMP = Method("Internal.NodeDump", o.DCSpecificRequest, c.IndexedNodeDump)
INTERNAL_SERVICE_DUMP = Method("Internal.ServiceDump", o.ServiceDumpRequest, c.ServiceDump, is_discovery=True,
    accepts_peer=True)
# Only the agents of Consul read this response, for their user interface.
INTERNAL_CATALOG_OVERVIEW = Method("Internal.CatalogOverview", o.DCSpecificRequest, dict[str, Any])

COORDINATE_UPDATE = write("Coordinate.Update", co.CoordinateUpdateRequest, Empty,
    owner=Owner.DATACENTER, is_routine=True, is_protected=False)
COORDINATE_LIST_NODES = Method("Coordinate.ListNodes", o.DCSpecificRequest, co.IndexedCoordinates)
COORDINATE_LIST_DATACENTERS = Method("Coordinate.ListDatacenters",
    Empty | None, list[co.DatacenterMap] | None, Routing.HERE)
COORDINATE_NODE = Method("Coordinate.Node", o.NodeSpecificRequest, co.IndexedCoordinates)

PREPARED_QUERY_APPLY = write("PreparedQuery.Apply", q.PreparedQueryRequest, str,
    owner=Owner.DATACENTER, timer="consul.prepared-query.apply")
PREPARED_QUERY_GET = Method("PreparedQuery.Get", q.PreparedQuerySpecificRequest, q.IndexedPreparedQueries)
# The audit log sees no synchronous call, and must see the tokens of queries.
PREPARED_QUERY_LIST = Method("PreparedQuery.List", o.DCSpecificRequest, q.IndexedPreparedQueries,
    is_synchronous=False)
PREPARED_QUERY_EXPLAIN = Method("PreparedQuery.Explain",
    q.PreparedQueryExecuteRequest, q.PreparedQueryExplainResponse, timer="consul.prepared-query.explain")
PREPARED_QUERY_EXECUTE = Method("PreparedQuery.Execute",
    q.PreparedQueryExecuteRequest, q.PreparedQueryExecuteResponse,
    timer="consul.prepared-query.execute")
PREPARED_QUERY_EXECUTE_REMOTE = Method("PreparedQuery.ExecuteRemote",
    q.PreparedQueryExecuteRemoteRequest, q.PreparedQueryExecuteResponse,
    timer="consul.prepared-query.execute_remote", is_discovery=True)
PREPARED_QUERY_ANNOUNCE = Method("PreparedQuery.AnnounceSubset", q.SubsetAnnouncement, q.AnnouncedSubset,
    access=Access.SERVERS, is_synchronous=False, branch=BranchAccess(
        "Has the gateways serve up to 16 prepared queries for services that an intention lets it call."))
PREPARED_QUERY_SUBSETS = Method("PreparedQuery.Subsets", q.GatewaySubsetsRequest, q.GatewaySubsets,
    is_synchronous=False)
