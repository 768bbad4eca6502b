"""`/debug/pprof/`, for `consul debug` and `go tool pprof`, with Consul's rules for access."""

from proconsul.domain.errors import AclDisabledError
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.errors import HttpError
from proconsul.interfaces.http.query import ApiRequest
from proconsul.net.http import Response
from proconsul.net.http.message import text_response


async def pprof(api: HttpApi, req: ApiRequest) -> Response:
    """Returns a profile. It needs `enable_debug` or ACLs, and the permission `operator:read`."""
    if not api.config.enable_debug and not api.config.acl.enabled:
        return text_response(401, AclDisabledError.MESSAGE)
    if not (await api.agent.access.authorizer(api.token(req))).operator_read():
        raise HttpError(403)
    return await api.profiler.serve(req.rest, req.first)
