"""Further virtual IPs for a service, which Kubernetes controllers assign (`api/internal.go`)."""

from msgspec.structs import replace

from proconsul.domain.mesh.virtual_ips import ManualVIPsRequest
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.catalog import decode_body
from proconsul.interfaces.http.query import ApiRequest
from proconsul.net.http import Response
from proconsul.rpc import methods


async def assign(api: HttpApi, req: ApiRequest) -> Response:
    """Replaces the additional virtual IPs of a service, for transparent proxies."""
    given = await decode_body(api, req, ManualVIPsRequest)
    request = replace(given, **api.write_options(req))
    out = await api.agent.rpc(methods.INTERNAL_ASSIGN_VIRTUAL_IPS, request)
    others = [
        {"ServiceName": {"Name": other.service_name.name}, "Peer": other.peer}
        for other in out.unassigned_from or ()
    ]
    return api.json(req, {"Found": out.found, "UnassignedFrom": others or None})
