"""Further virtual IPs for a service, which Kubernetes controllers assign (`api/internal.go`)."""

from __future__ import annotations

from msgspec.structs import replace

from proconsul.domain.api.json_decode import decode_struct
from proconsul.domain.golang.parse import parse_json
from proconsul.domain.mesh.virtual_ips import ManualVIPsRequest
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.errors import decode_errors
from proconsul.interfaces.http.query import ApiRequest
from proconsul.net.http import Response
from proconsul.rpc import methods


async def assign(api: HttpApi, req: ApiRequest) -> Response:
    """PUT /v1/internal/service-virtual-ip"""
    with decode_errors("Request decode failed"):
        given = await api.decode(_decode, req.request.body)
    request = replace(given, **api.write_options(req))
    out = await api.agent.rpc(methods.INTERNAL_ASSIGN_VIRTUAL_IPS, request)
    others = [
        {"ServiceName": {"Name": other.service_name.name}, "Peer": other.peer}
        for other in out.unassigned_from or ()
    ]
    return api.json(req, {"Found": out.found, "UnassignedFrom": others or None})


def _decode(body: bytes) -> ManualVIPsRequest:
    return decode_struct(parse_json(body), ManualVIPsRequest)
