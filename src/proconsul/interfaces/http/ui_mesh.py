"""The overviews that Consul added to `/v1/internal/ui/` after version 1.8."""

from functools import partial
from typing import Any

from proconsul.domain.codec.json_view import json_struct
from proconsul.domain.options import DCSpecificRequest
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.json_body import Rows, lists_as_rows
from proconsul.interfaces.http.options import query_options
from proconsul.interfaces.http.query import ApiRequest
from proconsul.interfaces.http.ui import ServiceSummary, query_any_server
from proconsul.net.http import Response
from proconsul.rpc import methods
from proconsul.rpc.overviews import Edge, count_by_health, intentions_behind, topology
from proconsul.runtime.scheduler import run_steps


async def catalog_overview(api: HttpApi, req: ApiRequest) -> Response:
    """Counts nodes, instances and checks by their health."""
    request = DCSpecificRequest(**query_options(req, api.config))
    out = await query_any_server(api, methods.INTERNAL_NODE_DUMP, request)
    return api.json(
        req, lists_as_rows(await run_steps(count_by_health(out.dump or ()))), api.meta(out)
    )


async def gateway_intentions(api: HttpApi, req: ApiRequest) -> Response:
    """Lists the intentions for the services behind a gateway."""
    name = req.required_rest("Missing gateway name")
    options = query_options(req, api.config)
    out = await intentions_behind(partial(query_any_server, api), name, options)
    return api.json(req, Rows(out.intentions or [], json_struct), api.meta(out))


async def service_topology(api: HttpApi, req: ApiRequest) -> Response:
    """Returns the `Upstreams` and `Downstreams` of a service, from registrations and intentions."""
    name = req.required_rest("Missing service name")
    options = query_options(req, api.config)
    default = api.agent.core.acl.settings.allows_calls_by_default
    out, protocol, edges = await topology(
        partial(query_any_server, api), name, options, default_allows=default
    )

    def shown(edge: Edge) -> dict[str, Any]:
        summary = ServiceSummary()
        for row in edge.instances:
            summary.add(row)
        relation = {
            "Datacenter": options["datacenter"],
            "Source": edge.source,
            "Intention": edge.decision,
        }
        return summary.view(edge.service) | relation

    view = {f"{title}s": Rows(rows, shown) for title, rows in edges.items()}
    return api.json(
        req, {"Protocol": protocol, **view, "FilteredByACLs": bool(out.is_filtered)}, api.meta(out)
    )
