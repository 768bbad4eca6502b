"""The overviews that Consul added to `/v1/internal/ui/` after version 1.8.

The agent composes them from ordinary reads with the caller's token, so they work with servers of Consul 1.8.
A blocking query waits for the first of these reads.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable
from typing import Any

from proconsul.domain import catalog as c
from proconsul.domain import mesh_requests as mesh
from proconsul.domain.intention import WILDCARD, Intention
from proconsul.domain.json_view import json_view
from proconsul.domain.options import DCSpecificRequest, ServiceDumpRequest, ServiceSpecificRequest
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.json_body import Rows, lists_as_rows
from proconsul.interfaces.http.options import query_options
from proconsul.interfaces.http.query import ApiRequest
from proconsul.interfaces.http.ui import ServiceSummary, query_any_server
from proconsul.net.http import Response
from proconsul.rpc import methods
from proconsul.runtime.scheduler import run_steps
from proconsul.util.steps import Steps, filter_rows

_REGISTERED = "proxy-registration"


async def catalog_overview(api: HttpApi, req: ApiRequest) -> Response:
    """GET /v1/internal/ui/catalog-overview: counts the visible nodes, instances and checks by health."""
    request = DCSpecificRequest(**query_options(req, api.config))
    out = await query_any_server(api, methods.INTERNAL_NODE_DUMP, request)
    return api.json(req, await run_steps(_overview(out.dump or ())), api.meta(out))


def _overview(dump: Iterable[c.NodeInfo]) -> Steps[dict[str, Rows]]:
    nodes, services, checks = (defaultdict[str, Counter[str]](Counter) for _ in range(3))
    for node in dump:
        states = defaultdict[str, set[str]](set)
        for check in node.checks or ():
            states[check.service_id].add(check.status)
            checks[check.name][check.status] += 1
        nodes[""][_worst(states[""])] += 1
        for service in node.services or ():
            services[service.service][_worst(states[""] | states[service.id])] += 1
        yield
    tables = {"Nodes": nodes, "Services": services, "Checks": checks}
    return {title: Rows(sorted(table.items()), _counts) for title, table in tables.items()}


def _worst(states: set[str]) -> str:
    return next((state for state in (c.CRITICAL, c.WARNING) if state in states), c.PASSING)


def _counts(row: tuple[str, Counter[str]]) -> dict[str, Any]:
    name, states = row
    counts = {state.title(): states[state] for state in (c.PASSING, c.WARNING, c.CRITICAL)}
    return {**({"Name": name} if name else {}), "Total": states.total(), **counts}


async def gateway_intentions(api: HttpApi, req: ApiRequest) -> Response:
    """GET /v1/internal/ui/gateway-intentions/:gateway: those for the services behind it."""
    name = req.required_rest("Missing gateway name")
    request = DCSpecificRequest(**query_options(req, api.config))
    out = await query_any_server(api, methods.INTENTION_LIST, request)
    behind = await _behind(api, req, name)
    wanted = behind and behind | {WILDCARD}
    rows = filter_rows(out.intentions or (), lambda row: row.destination_name in wanted)
    return api.json(req, Rows(await run_steps(rows), json_view), api.meta(out))


async def _behind(api: HttpApi, req: ApiRequest, gateway: str) -> set[str]:
    request = ServiceSpecificRequest(service_name=gateway, **api.write_options(req))
    out = await query_any_server(api, methods.CATALOG_GATEWAY_SERVICES, request)
    return {row.service.name for row in out.services or ()}


async def service_topology(api: HttpApi, req: ApiRequest) -> Response:
    """GET /v1/internal/ui/service-topology/:service: its neighbours by upstreams and exact intentions."""
    name, where = req.required_rest("Missing service name"), api.write_options(req)
    request = ServiceDumpRequest(**query_options(req, api.config))
    out = await query_any_server(api, methods.INTERNAL_SERVICE_DUMP, request)
    summaries, called, callers = await run_steps(
        _registered(out.nodes or (), name, request.datacenter)
    )
    if name in summaries and summaries[name].kind == c.INGRESS_GATEWAY:
        called |= await _behind(api, req, name)
    chain = mesh.DiscoveryChainRequest(name=name, **where)
    compiled = (await query_any_server(api, methods.DISCOVERY_CHAIN_GET, chain)).chain
    view: dict[str, Any] = {"Protocol": compiled.protocol if compiled else "tcp"}
    for title, side, declared in (
        ("Upstreams", "source", called),
        ("Downstreams", "destination", callers),
    ):
        deciding = await _intentions(api, req, name, side)
        allowed = {other for other, row in deciding.items() if row.action != "deny"}
        view[title] = [
            {
                **summaries[other].view(other),
                "Datacenter": request.datacenter,
                "Source": _REGISTERED if other in declared else "specific-intention",
                "Intention": _decision(api, deciding.get(other) or deciding.get(WILDCARD)),
            }
            for other in sorted((declared | allowed) & summaries.keys())
        ]
    return api.json(req, lists_as_rows(view), api.meta(out))


def _registered(
    instances: Iterable[c.CheckServiceNode], name: str, datacenter: str
) -> Steps[tuple[dict[str, ServiceSummary], set[str], set[str]]]:
    """Returns all services, the local upstreams of one, and the services that have it as an upstream."""
    summaries, called, callers = defaultdict[str, ServiceSummary](ServiceSummary), set(), set()
    for row in instances:
        summaries[row.service.service].add(row)
        owner = row.service.proxy.destination_service_name
        for upstream in row.service.proxy.upstreams or ():
            if (
                upstream.datacenter in {"", datacenter}
                and upstream.destination_type != "prepared_query"
            ):
                if owner == name:
                    called.add(upstream.destination_name)
                if upstream.destination_name == name:
                    callers.add(owner)
        yield
    return summaries, called, callers


async def _intentions(api: HttpApi, req: ApiRequest, name: str, side: str) -> dict[str, Intention]:
    """Returns the intentions that decide for a service on one side, by the name on their other side."""
    match = mesh.IntentionQueryMatch(side, [mesh.IntentionMatchEntry("default", name)])
    request = mesh.IntentionQueryRequest(match=match, **api.write_options(req))
    out = await query_any_server(api, methods.INTENTION_MATCH, request)
    deciding: dict[str, Intention] = {}
    for row in (out.matches and out.matches[0]) or ():
        if WILDCARD not in deciding:  # a wildcard hides all of lower precedence
            deciding.setdefault(row.destination_name if side == "source" else row.source_name, row)
    return deciding


def _decision(api: HttpApi, row: Intention | None) -> dict[str, bool]:
    default = api.agent.core.acl.settings.allows_calls_by_default
    return {
        "DefaultAllow": default,
        "Allowed": row.action == "allow" if row else default,
        "HasPermissions": bool(row and row.permissions),
        "HasExact": row is not None and WILDCARD not in {row.source_name, row.destination_name},
    }
