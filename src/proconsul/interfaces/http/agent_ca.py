"""`/v1/operator/agent-ca`: the state of the agents' managed CA, and its rotation."""

import msgspec

from proconsul.domain.enrolment.agent_ca import RotateRequest
from proconsul.domain.options import DCSpecificRequest
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.errors import refused
from proconsul.interfaces.http.query import ApiRequest
from proconsul.net.http import Response
from proconsul.rpc import methods


async def status(api: HttpApi, req: ApiRequest) -> Response:
    """Reports the state of the agents' managed CA."""
    out = await api.agent.rpc(methods.AGENT_CA_STATUS, DCSpecificRequest(**api.write_options(req)))
    return api.json(req, msgspec.to_builtins(out))


async def rotate(api: HttpApi, req: ApiRequest) -> Response:
    """Starts to replace the root of the managed CA."""
    skip = tuple(filter(None, req.first("skip").split(",")))
    if not req.first("replaces") and not skip:
        raise refused("Must specify ?replaces with the ID of the root, or ?skip")
    request = RotateRequest(replaces=req.first("replaces"), skip=skip, **api.write_options(req))
    return api.json(req, await api.agent.rpc(methods.AGENT_CA_ROTATE, request))
