"""`/v1/catalog/` (`agent/catalog_endpoint.go`)."""

from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec

from proconsul.domain.api.json_decode import decode_json
from proconsul.domain.catalog.addresses import service_address_problem
from proconsul.domain.catalog.types import (
    DeregisterRequest,
    IndexedNodes,
    IndexedNodeServiceList,
    IndexedNodeServices,
    IndexedServiceNodes,
    IndexedServices,
    Node,
    RegisterRequest,
)
from proconsul.domain.codec.json_view import json_struct
from proconsul.domain.mesh.gateways import IndexedGatewayServices
from proconsul.domain.options import (
    CatalogMeta,
    DatacentersRequest,
    DCSpecificRequest,
    NodeSpecificRequest,
    ServiceSpecificRequest,
)
from proconsul.interfaces.http.api import HandlerResult, HttpApi
from proconsul.interfaces.http.errors import bad_request, decode_errors
from proconsul.interfaces.http.json_body import Rows
from proconsul.interfaces.http.options import meta_filters, query_options, query_peer, query_source
from proconsul.interfaces.http.query import ApiRequest
from proconsul.interfaces.http.wan_view import view_for, view_of_rows
from proconsul.net.http import Response
from proconsul.reads.agent_cache.types import CATALOG_SERVICES, DATACENTERS, LIST_SERVICES
from proconsul.rpc import methods
from proconsul.rpc.table import Method


def register(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Writes a node, a service or checks directly."""
    return _write(api, req, methods.CATALOG_REGISTER, RegisterRequest)


def deregister(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Removes a node, an instance or a check."""
    return _write(api, req, methods.CATALOG_DEREGISTER, DeregisterRequest)


async def _write(api: HttpApi, req: ApiRequest, method: Method, type_: type[Any]) -> Response:
    count(api, method)
    request = await decode_body(api, req, type_)
    service = request.service if type_ is RegisterRequest else None
    if service and (problem := service_address_problem(service)):
        raise bad_request(problem.reason)
    datacenter = request.datacenter or api.config.datacenter
    request = msgspec.structs.replace(request, datacenter=datacenter, token=api.token(req))
    try:
        await api.agent.rpc(method, request)
    except Exception:
        count(api, method, "rpc.error")
        raise
    count(api, method, "api.success")
    return api.json(req, True)


async def decode_body[T](api: HttpApi, req: ApiRequest, type_: type[T]) -> T:
    """Decodes the request's body into a struct. Raises `HttpError` 400 with Consul's text."""
    with decode_errors("Request decode failed"):
        return await api.decode(partial(decode_json, type_=type_), req.request.body)


def count(api: HttpApi, method: Method, kind: str = "api") -> None:
    """Counts a request in Consul's metrics, such as `client.api.catalog_register`."""
    name = _METRIC_NAMES[method]
    labels = (("node", api.config.node_name),)
    api.agent.metrics.incr(f"consul.client.{kind}.{name}", 1, labels)


_METRIC_NAMES: dict[Method, str] = {
    methods.CATALOG_REGISTER: "catalog_register",
    methods.CATALOG_DEREGISTER: "catalog_deregister",
    methods.CATALOG_LIST_DATACENTERS: "catalog_datacenters",
    methods.CATALOG_LIST_NODES: "catalog_nodes",
    methods.CATALOG_LIST_SERVICES: "catalog_services",
    methods.CATALOG_SERVICE_NODES: "catalog_service_nodes",
    methods.CATALOG_NODE_SERVICES: "catalog_node_services",
    methods.CATALOG_NODE_SERVICE_LIST: "catalog_node_service_list",
}


async def datacenters(api: HttpApi, req: ApiRequest) -> Response:
    """Lists the names of all datacenters, the nearest first."""
    count(api, methods.CATALOG_LIST_DATACENTERS)
    options = query_options(req, api.config)
    del options["datacenter"]
    request = DatacentersRequest(**options)

    def render(out: list[str] | None) -> Response:
        count(api, methods.CATALOG_LIST_DATACENTERS, "api.success")
        return api.json(req, out)

    if api.may_use_cache(request):
        return await api.cached(DATACENTERS, request, render)
    return render(await api.agent.rpc(methods.CATALOG_LIST_DATACENTERS, request))


def nodes(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Lists the nodes."""
    count(api, methods.CATALOG_LIST_NODES)
    request = DCSpecificRequest(
        source=query_source(req, api.config),
        node_meta_filters=meta_filters(req),
        peer_name=query_peer(req),
        **query_options(req, api.config),
    )

    def render(out: IndexedNodes) -> Response:
        rows = Rows(out.nodes or [], view_of_rows(api.config, request.datacenter, out))
        return api.json(req, rows, api.meta(out, request), cache=True)

    return api.query(methods.CATALOG_LIST_NODES, request, render)


def services(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Returns the names of all services, each with the tags of its instances."""
    count(api, methods.CATALOG_LIST_SERVICES)
    request = DCSpecificRequest(
        node_meta_filters=meta_filters(req),
        peer_name=query_peer(req),
        **query_options(req, api.config),
    )

    def render(out: IndexedServices) -> Response:
        rows = Rows(out.services or {})
        return api.json(req, rows, api.meta(out, request), cache=True)

    return api.query(methods.CATALOG_LIST_SERVICES, request, render, cache=LIST_SERVICES)


def service(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Lists the instances of a service, whatever their health."""
    return _instances(api, req, service_request(api, req))


def connect(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Lists the proxies and native instances of a service, whatever their health."""
    return _instances(api, req, msgspec.structs.replace(service_request(api, req), connect=True))


def _instances(api: HttpApi, req: ApiRequest, request: ServiceSpecificRequest) -> HandlerResult:
    count(api, methods.CATALOG_SERVICE_NODES)

    def render(out: IndexedServiceNodes) -> Response:
        rows = Rows(out.service_nodes or [], view_of_rows(api.config, request.datacenter, out))
        return api.json(req, rows, api.meta(out, request), cache=True)

    return api.query(methods.CATALOG_SERVICE_NODES, request, render, cache=CATALOG_SERVICES)


def gateway_services(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Lists the services behind an ingress or terminating gateway."""
    options = query_options(req, api.config)
    request = ServiceSpecificRequest(
        service_name=req.required_rest("Missing gateway name"), **options
    )

    def render(out: IndexedGatewayServices) -> Response:
        head = api.meta(out, request)
        if out.services is None:
            return api.json(req, None, head)
        return api.json(req, Rows(out.services, json_struct), head, cache=True)

    return api.query(methods.CATALOG_GATEWAY_SERVICES, request, render)


def service_request(api: HttpApi, req: ApiRequest) -> ServiceSpecificRequest:
    """Returns the RPC request that all reads about one service use."""
    options = query_options(req, api.config)
    tags = req.params.get("tag")
    return ServiceSpecificRequest(
        service_name=req.required_rest("Missing service name"),
        source=query_source(req, api.config),
        node_meta_filters=meta_filters(req),
        peer_name=query_peer(req),
        service_tags=tags,
        tag_filter=tags is not None,
        merge_central_config="merge-central-config" in req.params or msgspec.UNSET,
        **options,
    )


def node_request(api: HttpApi, req: ApiRequest) -> NodeSpecificRequest:
    """Returns the RPC request that all reads about one node use."""
    options = query_options(req, api.config)
    return NodeSpecificRequest(
        node=req.required_rest("Missing node name"),
        peer_name=query_peer(req),
        merge_central_config="merge-central-config" in req.params or msgspec.UNSET,
        **options,
    )


def node(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Returns a `Node` and its `Services` by ID."""
    count(api, methods.CATALOG_NODE_SERVICES)
    request = node_request(api, req)

    def render(out: IndexedNodeServices) -> Response:
        head = api.meta(out, request)
        if (found := out.node_services) is None:
            return api.json(req, None, head)
        view = _view_of_node(api, request, out, found.node)
        services = found.services or {}
        tree = {"Node": found.node and view(found.node), "Services": Rows(services, view)}
        return api.json(req, tree, head, cache=True)

    return api.query(methods.CATALOG_NODE_SERVICES, request, render)


def node_services(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Returns a `Node` and its `Services` as a list."""
    count(api, methods.CATALOG_NODE_SERVICE_LIST)
    request = node_request(api, req)

    def render(out: IndexedNodeServiceList) -> Response:
        found = out.node_services
        view = _view_of_node(api, request, out, found.node)
        services = None if found.services is None else Rows(found.services, view)
        tree = {"Node": found.node and view(found.node), "Services": services}
        return api.json(req, tree, api.meta(out, request), cache=True)

    return api.query(methods.CATALOG_NODE_SERVICE_LIST, request, render)


def _view_of_node(
    api: HttpApi, request: NodeSpecificRequest, out: CatalogMeta, found: Node | None
) -> Callable[..., object]:
    """Returns the view for a node and its services. In a group, the node's own datacenter decides."""
    return view_for(
        api.config, found.datacenter if found and out.is_of_group else request.datacenter
    )
