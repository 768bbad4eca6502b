"""`GET /v1/operator/federation/arrival`, which Consul does not have."""

from proconsul.domain.errors import UnknownMethodError
from proconsul.domain.federation.arrival import KINDS, ArrivalRequest
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.errors import HttpError, bad_request
from proconsul.interfaces.http.options import is_set
from proconsul.interfaces.http.query import ApiRequest
from proconsul.net.http import Response
from proconsul.rpc import methods


async def report(api: HttpApi, req: ApiRequest) -> Response:
    """Reports which datacenters have the primary's present state of a kind."""
    if (kind := req.first("kind")) not in KINDS:
        raise bad_request(f"?kind must be one of {', '.join(KINDS)}")
    wait_ns = max(req.duration_ns("wait", "Invalid wait time"), 0)
    request = ArrivalRequest(
        token=api.token(req),
        kind=kind,
        awaits_all=is_set(req, "all"),
        min_query_index=1 if wait_ns else 0,
        max_query_time_ns=wait_ns,
    )
    try:
        return api.json(req, await api.agent.rpc(methods.FEDERATION_ARRIVAL, request))
    except UnknownMethodError:
        raise HttpError(501, "A server runs HashiCorp Consul") from None
