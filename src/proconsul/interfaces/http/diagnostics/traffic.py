"""The measured calls of all datacenters, which Consul lacks."""

from functools import partial

from proconsul.diagnostics.inventory.client import InventoryClient
from proconsul.diagnostics.traffic.exposition import expose_samples
from proconsul.diagnostics.traffic.report import combine_traffic
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.errors import NoLeaderError, PermissionDeniedError
from proconsul.domain.mesh.traffic import DatacenterTraffic, TrafficRequest
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.errors import refused
from proconsul.interfaces.http.json_body import report_as_rows
from proconsul.interfaces.http.query import ApiRequest
from proconsul.net.http import Response
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from proconsul.runtime.workers import compute
from proconsul.telemetry.metrics import PROMETHEUS_CONTENT_TYPE

LEADER_TIMEOUT_S = 9.0
"""It covers two rounds of collection and the time between them."""


async def rates(api: HttpApi, req: ApiRequest) -> Response:
    """Reports the current rates, errors and latency of each pair of services."""
    await _authorize(api, req)
    client = InventoryClient(api.agent.rpc, api.token(req))
    wanted = req.first("datacenter").lower()
    if wanted and wanted not in (known := await client.datacenters()):
        raise refused(f'there is no datacenter "{wanted}": choose one of {", ".join(known)}')

    async def fetch(datacenter: str) -> DatacenterTraffic:
        found = await _ask_leader(client, methods.TRAFFIC_RATES, datacenter)
        if found.is_filtered:
            client.note_missing_rule(datacenter, "service:read on all services in that datacenter")
        return found

    parts = await client.everywhere(fetch)
    report = await compute(
        partial(combine_traffic, branches=client.branches),
        parts,
        client.gaps,
        req.first("service"),
        wanted,
    )
    return api.json(req, report_as_rows(report))


async def metrics(api: HttpApi, req: ApiRequest) -> Response:
    """Serves the counters of all proxies to Prometheus."""
    if not (await _authorize(api, req)).node_read_any():
        raise PermissionDeniedError(
            'the token needs node_prefix "" { policy = "read" }, or the same for some names'
        )
    client = InventoryClient(api.agent.rpc, api.token(req))
    async with api.inventories.slot():
        parts = await client.everywhere(partial(_ask_leader, client, methods.TRAFFIC_SAMPLES))
        present = {name: part for name, part in parts.items() if name not in client.offline}
        body = await compute(expose_samples, present, client.branches)
    return Response(200, body, f"Content-Type: {PROMETHEUS_CONTENT_TYPE}\r\n".encode())


async def _authorize(api: HttpApi, req: ApiRequest) -> Authorizer:
    authorizer = await api.agent.access.authorizer(api.token(req))
    if not authorizer.service_read_any():
        raise PermissionDeniedError(
            'the token needs service_prefix "" { policy = "read" }, or the same for some names'
        )
    return authorizer


async def _ask_leader[ResponseT](
    client: InventoryClient, method: Method[TrafficRequest, ResponseT], datacenter: str
) -> ResponseT:
    if datacenter in client.leaderless:  # its servers would hold the request for seconds
        raise NoLeaderError
    return await client.call(method, TrafficRequest(datacenter=datacenter), LEADER_TIMEOUT_S)
