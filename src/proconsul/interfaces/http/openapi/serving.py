"""Serves the description. It is the same for all agents of a release, so it needs no token."""

from functools import cache

import msgspec

from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.openapi.document import describe
from proconsul.interfaces.http.operation import Deferred
from proconsul.interfaces.http.query import ApiRequest
from proconsul.interfaces.http.responses import JSON_HEAD
from proconsul.interfaces.http.routes import OPERATIONS
from proconsul.net.http import Response
from proconsul.runtime.workers import compute, load


async def serve(api: HttpApi, req: ApiRequest) -> Response:
    """Returns the description. Threads import its types and build it, so that the event loop is free."""
    for operation in OPERATIONS:
        if isinstance(operation.returns, Deferred):
            await load(operation.returns.module)
    return Response(200, await compute(_encode, req.has("pretty")), JSON_HEAD)


@cache
def _encode(is_pretty: bool) -> bytes:
    if is_pretty:
        return msgspec.json.format(_encode(False), indent=4) + b"\n"
    return msgspec.json.encode(describe())
