"""`/v1/health/` and `/v1/status/` (`agent/health_endpoint.go`, `agent/status_endpoint.go`)."""

from msgspec import Struct
from msgspec.structs import replace

from proconsul.domain.catalog.types import (
    HealthCheck,
    IndexedCheckServiceNodes,
    IndexedHealthChecks,
)
from proconsul.domain.codec.json_view import json_struct
from proconsul.domain.errors import MissingPermissionError
from proconsul.domain.options import (
    ChecksInStateRequest,
    DCSpecificRequest,
    QueryOptions,
    ServiceSpecificRequest,
)
from proconsul.interfaces.http.api import HandlerResult, HttpApi
from proconsul.interfaces.http.catalog import node_request, service_request
from proconsul.interfaces.http.errors import bad_request
from proconsul.interfaces.http.json_body import Rows
from proconsul.interfaces.http.options import meta_filters, query_options, query_peer, query_source
from proconsul.interfaces.http.query import ApiRequest
from proconsul.interfaces.http.views import member_check_view
from proconsul.interfaces.http.wan_view import view_of_rows
from proconsul.net.http import Response
from proconsul.reads.agent_cache.types import HEALTH_SERVICES
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from proconsul.util.gobool import parse_bool


def node(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Lists the checks of a node and of its services."""
    return _checks(api, req, methods.HEALTH_NODE_CHECKS, node_request(api, req))


def checks(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Lists the checks of a service."""
    return _checks(api, req, methods.HEALTH_SERVICE_CHECKS, service_request(api, req))


def state(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Lists the checks with one status."""
    options = query_options(req, api.config)
    request = ChecksInStateRequest(
        state=req.required_rest("Missing check state"),
        source=query_source(req, api.config),
        node_meta_filters=meta_filters(req),
        peer_name=query_peer(req),
        **options,
    )
    return _checks(api, req, methods.HEALTH_CHECKS_IN_STATE, request)


def _checks[QueryT: QueryOptions](
    api: HttpApi, req: ApiRequest, method: Method[QueryT, IndexedHealthChecks], request: QueryT
) -> HandlerResult:
    def render(out: IndexedHealthChecks) -> Response:
        checks = out.health_checks or []
        if out.datacenters:
            rows = Rows(list(zip(out.datacenters, checks, strict=False)), _check_of_member)
        else:
            rows = Rows(checks, json_struct)
        return api.json(req, rows, api.meta(out, request), cache=True)

    return api.query(method, request, render)


def _check_of_member(row: tuple[str, HealthCheck]) -> Struct:
    datacenter, check = row
    return member_check_view()(check, datacenter=datacenter)


def service(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Lists the instances of a service with their health."""
    return _instances(api, req, service_request(api, req))


def connect(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Lists the proxies and native instances that accept mesh calls for a service."""
    return _instances(api, req, replace(service_request(api, req), connect=True))


def ingress(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Lists the ingress gateways that offer a service."""
    return _instances(api, req, replace(service_request(api, req), ingress=True))


def _instances(api: HttpApi, req: ApiRequest, request: ServiceSpecificRequest) -> HandlerResult:
    only_passing = False
    if req.has("passing"):
        raw = req.first("passing")
        wanted = parse_bool(raw) if raw else True
        if wanted is None:
            # Consul notices this only after it has the response, so that the query's errors come first.
            return api.query(
                methods.HEALTH_SERVICE_NODES, request, _invalid_passing, cache=HEALTH_SERVICES
            )
        only_passing = wanted

    def render(out: IndexedCheckServiceNodes) -> Response:
        if not out.index and (request.connect or request.ingress):  # this is how servers refuse
            raise MissingPermissionError("service:read", request.service_name)
        found = out.nodes or []
        if only_passing:
            found = [instance for instance in found if instance.is_passing]
        rows = Rows(found, view_of_rows(api.config, request.datacenter, out))
        return api.json(req, rows, api.meta(out, request), cache=True)

    return api.query(methods.HEALTH_SERVICE_NODES, request, render, cache=HEALTH_SERVICES)


def _invalid_passing(_: IndexedCheckServiceNodes) -> Response:
    raise bad_request("Invalid value for ?passing")


def leader(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Returns the leader's `IP:port` as a string, which is empty if there is none."""
    return _status(api, req, methods.STATUS_LEADER)


def peers(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Lists the `IP:port` of the servers in Raft."""
    return _status(api, req, methods.STATUS_PEERS)


async def _status(api: HttpApi, req: ApiRequest, method: Method[DCSpecificRequest]) -> Response:
    request = DCSpecificRequest(**query_options(req, api.config))
    return api.json(req, await api.agent.rpc(method, request))
