"""`GET /v1/operator/machines`, which may ask all datacenters."""

import msgspec

from proconsul.diagnostics.inventory.client import InventoryClient
from proconsul.diagnostics.inventory.machines import with_contacts
from proconsul.domain.options import DCSpecificRequest
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.query import ApiRequest
from proconsul.net.http import Response
from proconsul.rpc import methods


async def list_all(api: HttpApi, req: ApiRequest) -> Response:
    """Lists the enrolled machines of all datacenters."""
    request = DCSpecificRequest(allow_stale=req.has("stale"), **api.write_options(req))
    listed = await api.agent.rpc(methods.MACHINES_LIST, request)
    if req.has("contacts"):
        listed = await with_contacts(InventoryClient(api.agent.rpc, request.token), listed)
    return api.json(req, msgspec.to_builtins(listed))
