"""`/v1/internal/ui/`: overviews of nodes and services (`agent/ui_endpoint.go`).

Any server may answer these requests while there is no leader.
"""

import random
from collections import defaultdict
from collections.abc import Sequence
from functools import partial
from typing import Any

from msgspec import Struct, field
from msgspec.structs import replace

from proconsul.domain.catalog.types import CONNECT_PROXY, CheckServiceNode, NodeInfo, ServiceName
from proconsul.domain.codec.json_view import json_fields, json_struct
from proconsul.domain.errors import NoLeaderError, UnknownMethodError
from proconsul.domain.kv.sharing import SharingRequest
from proconsul.domain.mesh.gateways import GatewayService, ServiceInfo
from proconsul.domain.options import (
    DCSpecificRequest,
    NodeSpecificRequest,
    QueryOptions,
    ServiceDumpRequest,
    ServiceSpecificRequest,
)
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.errors import HttpError
from proconsul.interfaces.http.json_body import Rows, lists_as_rows, report_as_rows
from proconsul.interfaces.http.options import query_options, query_peer, wait_options
from proconsul.interfaces.http.query import ApiRequest
from proconsul.interfaces.http.shapes.overviews import ConsoleInfo
from proconsul.net.http import Response
from proconsul.rpc import methods
from proconsul.rpc.blocking import wait_s
from proconsul.rpc.table import Method
from proconsul.runtime.scheduler import run_steps
from proconsul.runtime.workers import load
from proconsul.settings.limits import BlockingLimits
from proconsul.util.steps import Steps
lazy from proconsul.diagnostics.inventory.service_list import FederatedServices

EXTERNAL_SOURCE = "external-source"
"""The key of an instance's metadata that tells from which system it was synchronised."""


def console(api: HttpApi, req: ApiRequest) -> Response:
    """Returns the facts that the console needs at its start. Like the datacenters, they need no token."""
    own = api.config.datacenter
    primary = api.config.identity.primary_datacenter or own
    return api.json(req, ConsoleInfo(own, primary, api.config.ui_metrics.has_prometheus))


async def key_sharing(api: HttpApi, req: ApiRequest) -> Response:
    """Says where else a write of keys would arrive, or that they are a read-only copy."""
    request = SharingRequest(
        key=req.first("key"), recurse=req.has("recurse"), **query_options(req, api.config)
    )
    try:
        return api.json(req, json_struct(await query_any_server(api, methods.KVS_SHARING, request)))
    except UnknownMethodError:
        raise HttpError(
            501, "A server runs Consul or an older release, which cannot tell"
        ) from None


async def nodes(api: HttpApi, req: ApiRequest) -> Response:
    """Lists the nodes, each with its `Services` and `Checks`."""
    request = DCSpecificRequest(peer_name="", **query_options(req, api.config))
    out = await query_any_server(api, methods.INTERNAL_NODE_DUMP, request)
    return api.json(
        req, Rows([*(out.dump or ()), *(out.imported_dump or ())], _node), api.meta(out)
    )


async def node(api: HttpApi, req: ApiRequest) -> Response:
    """Returns one node with its `Services` and `Checks`, or 404."""
    options = query_options(req, api.config)
    request = NodeSpecificRequest(
        node=req.required_rest("Missing node name"), peer_name=query_peer(req), **options
    )
    out = await query_any_server(api, methods.INTERNAL_NODE_INFO, request)
    if not out.dump:
        return Response(404)
    return api.json(req, lists_as_rows(_node(out.dump[0])), api.meta(out))


def _node(row: NodeInfo) -> dict[str, Any]:
    """Returns a node with its services and checks, as they are stored."""
    view = json_fields(row, nulls=True)
    return view | {key: view[key] or [] for key in ("Services", "Checks")}


async def services(api: HttpApi, req: ApiRequest) -> Response:
    """Summarises each service."""
    request = ServiceDumpRequest(peer_name=req.first("peer"), **query_options(req, api.config))
    out = await query_any_server(api, methods.INTERNAL_SERVICE_DUMP, request)
    rows = await run_steps(_summarised([*(out.nodes or ()), *(out.imported_nodes or ())], {}))
    return api.json(req, rows, api.meta(out))


async def exported_services(api: HttpApi, req: ApiRequest) -> Response:
    """Lists the services that are exported to one peer, each with its `Name`."""
    request = ServiceDumpRequest(peer_name=query_peer(req), **query_options(req, api.config))
    out = await query_any_server(api, methods.INTERNAL_EXPORTED_TO_PEER, request)

    def view(row: ServiceName) -> dict[str, Any]:
        return ServiceSummary().view(row.name) | {"Datacenter": request.datacenter}

    return api.json(req, Rows(out.services or (), view), api.meta(out))


async def services_everywhere(api: HttpApi, req: ApiRequest) -> Response:
    """Lists the services of all datacenters."""
    wait_ns, seen = wait_options(req)
    waiting_s = wait_s(wait_ns, BlockingLimits(), random.SystemRandom())
    token = api.token(req) if api.config.acl.enabled else ""
    authorizer = await api.agent.access.authorizer(token)
    await load("proconsul.diagnostics.inventory.service_list")
    listing = await api.service_lists.get(token, authorizer, seen, waiting_s)
    # The token may have lost permissions during the wait.
    if (present := await api.agent.access.authorizer(token)) is not authorizer:
        listing = await api.service_lists.get(token, present, 0, 0)
    tree = report_as_rows(
        FederatedServices(listing.datacenters, listing.services, listing.branches)
    )
    return api.json(req, tree, b"X-Consul-Index: %d\r\n" % listing.version)


async def gateway_services(api: HttpApi, req: ApiRequest) -> Response:
    """Summarises the services behind a gateway.

    It shows also under which addresses an ingress gateway offers the services.
    """
    options = query_options(req, api.config)
    request = ServiceSpecificRequest(
        service_name=req.required_rest("Missing gateway name"), **options
    )
    out = await query_any_server(api, methods.INTERNAL_GATEWAY_SERVICE_DUMP, request)
    rows = await run_steps(_behind_gateway(api, out.dump or (), request.datacenter))
    return api.json(req, rows, api.meta(out))


def _behind_gateway(api: HttpApi, dump: Sequence[ServiceInfo], datacenter: str) -> Steps[Rows]:
    summaries: dict[tuple[str, str], ServiceSummary] = {}
    instances: list[CheckServiceNode] = []
    for row in dump:
        if (behind := row.gateway_service) is not None:
            summary = summaries.setdefault((behind.service.name, ""), ServiceSummary())
            summary.addresses.update(dict.fromkeys(_addresses(api, behind, datacenter)))
        if row.service is not None and row.node is not None:
            instances.append(
                CheckServiceNode(node=row.node, service=row.service, checks=row.checks)
            )
        yield  # a row may have a thousand hosts
    return (yield from _summarised(instances, summaries))


def _addresses(api: HttpApi, behind: GatewayService, datacenter: str) -> list[str]:
    """Returns the addresses, as host and port, at which an ingress gateway offers a service."""
    if not behind.port:
        return []
    hosts = behind.hosts or [
        f"{behind.service.name}.ingress.{datacenter}.{domain}".rstrip(".")
        for domain in filter(None, (api.config.dns.domain, api.config.dns.alt_domain))
    ]
    return [f"{host}:{behind.port}" for host in hosts]


async def query_any_server[QueryT: QueryOptions, ResponseT](
    api: HttpApi, method: Method[QueryT, ResponseT], request: QueryT
) -> ResponseT:
    """Makes the call, and repeats it as a stale read if there is no leader."""
    try:
        return await api.agent.rpc(method, request)
    except NoLeaderError:
        if request.allow_stale:
            raise
        return await api.agent.rpc(method, replace(request, allow_stale=True))


class ServiceSummary(Struct):
    """An overview of all instances of a service. Dictionaries without values serve as ordered sets."""

    kind: str = ""
    proxied: dict[str, None] = field(default_factory=dict)
    tags: set[str] = field(default_factory=set)
    nodes: list[str] = field(default_factory=list)
    sources: dict[str, None] = field(default_factory=dict)
    states: defaultdict[str, int] = field(default_factory=partial(defaultdict, int))
    addresses: dict[str, None] = field(default_factory=dict)

    def add(self, instance: CheckServiceNode) -> None:
        service = instance.service
        self.kind = service.kind
        if service.kind == CONNECT_PROXY:
            self.proxied[service.proxy.destination_service_name] = None
        self.tags.update(service.tags or ())
        self.nodes.append(instance.node.node)
        if source := (service.meta or {}).get(EXTERNAL_SOURCE):
            self.sources[source] = None
        for check in instance.checks or ():
            self.states[check.status] += 1

    def view(self, name: str, peer: str = "") -> dict[str, Any]:
        view: dict[str, Any] = {"Kind": self.kind} if self.kind else {}
        view |= {
            "Name": name,
            "Tags": sorted(self.tags) or None,
            "Nodes": sorted(self.nodes) or None,
            "InstanceCount": len(self.nodes),
        }
        if peer:
            view["PeerName"] = peer
        if self.proxied:
            view["ProxyFor"] = list(self.proxied)
        return view | {
            "ChecksPassing": self.states["passing"],
            "ChecksWarning": self.states["warning"],
            "ChecksCritical": self.states["critical"],
            "ExternalSources": list(self.sources) or None,
            "GatewayConfig": {"Addresses": list(self.addresses)} if self.addresses else {},
        }


def _summarised(
    instances: Sequence[CheckServiceNode], summaries: dict[tuple[str, str], ServiceSummary]
) -> Steps[Rows]:
    """Adds instances to the summaries, and returns these by name and peer."""
    for instance in instances:
        key = instance.service.service, instance.node.peer_name or ""
        if key not in summaries:
            summaries[key] = ServiceSummary()
        summaries[key].add(instance)
        yield
    return Rows(sorted(summaries), lambda key: summaries[key].view(*key))
