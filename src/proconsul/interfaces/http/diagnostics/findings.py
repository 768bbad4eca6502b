"""The findings of all sites, as JSON and for Prometheus. Consul has neither (ADR 83)."""

from __future__ import annotations

from proconsul.diagnostics.sites.exposition import expose_findings
from proconsul.domain.diagnosis.site_report import FindingsRequest
from proconsul.domain.errors import NoPathToDatacenterError
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.errors import refused
from proconsul.interfaces.http.json_body import report_as_rows
from proconsul.interfaces.http.query import ApiRequest
from proconsul.net.http import Response
from proconsul.rpc import methods
from proconsul.runtime.workers import compute
from proconsul.telemetry.metrics import PROMETHEUS_CONTENT_TYPE
from proconsul.util.printable import plain_name


async def list_all(api: HttpApi, req: ApiRequest) -> Response:
    """Lists the findings of each site."""
    request = FindingsRequest(
        token=api.token(req),
        site=req.first("site").lower(),
        only_services=req.has("services"),
        follow=req.has("follow"),
    )
    try:
        report = await api.agent.rpc(methods.FEDERATION_FINDINGS, request)
    except NoPathToDatacenterError:
        raise refused(
            f"{api.config.datacenter} gets no findings of a site {plain_name(request.site)}:"
            " `proconsul catalog datacenters` lists the names, and a branch sees only itself"
        ) from None
    return api.json(req, report_as_rows(report))


async def metrics(api: HttpApi, req: ApiRequest) -> Response:
    """Serves the findings to Prometheus."""
    request = FindingsRequest(token=api.token(req), follow=True)
    body = await compute(expose_findings, await api.agent.rpc(methods.FEDERATION_FINDINGS, request))
    return Response(200, body, f"Content-Type: {PROMETHEUS_CONTENT_TYPE}\r\n".encode())
