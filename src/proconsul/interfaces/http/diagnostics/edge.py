"""The reports on API gateways, which Consul lacks."""

from proconsul.diagnostics.calls.facts import MeshCall
from proconsul.diagnostics.edge.collector import report_edge
from proconsul.diagnostics.edge.url import UrlExplainer, parse_request
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.diagnostics.mesh_why import facts_of
from proconsul.interfaces.http.errors import refusing
from proconsul.interfaces.http.json_body import report_as_rows
from proconsul.interfaces.http.query import ApiRequest
from proconsul.net.http import Response


async def overview(api: HttpApi, req: ApiRequest) -> Response:
    """Reports on gateways, routes, certificates and backends."""
    call = MeshCall("", "", api.datacenter(req))
    token = api.token(req)
    facts = await facts_of(api, token, call)
    async with api.inventories.slot():
        report = await report_edge(
            facts(call), token, api.agent.rpc, with_others=not req.first("dc")
        )
    return api.json(req, report_as_rows(report))


async def why(api: HttpApi, req: ApiRequest) -> Response:
    """Explains how a request for a URL travels, or why it fails."""
    url = req.first("url")
    with refusing(ValueError):
        request = parse_request(url, req.first("method"), req.params.get("header", ()))
    call = MeshCall(req.first("gateway"), url, api.datacenter(req))
    token = api.token(req)
    facts = await facts_of(api, token, call)
    explainer = UrlExplainer(facts(call), token, api.agent.rpc)
    return api.json(req, await explainer.explain(request, with_others=not req.first("dc")))
