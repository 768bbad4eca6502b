"""Shields the requests that change this agent from cancellation.

Every other write is one RPC, and is shielded on the server. Those requests stay cancellable here,
so that an abandoned write does not wait for a leader and then overwrite newer ones.
"""

from collections.abc import Callable

from proconsul.interfaces.http.api import HandlerResult, HttpApi, complete
from proconsul.net.http import Request
from proconsul.runtime.shield import WriteShield


def shield_local_writes(
    api: HttpApi, handler: Callable[[Request], HandlerResult], shield: WriteShield
) -> Callable[[Request], HandlerResult]:
    """Returns a handler that completes each PUT below `/v1/agent/`, even if its client disconnects."""

    def shielded(request: Request) -> HandlerResult:
        # Most writes are ruled out first, so that they are not parsed twice. Any letter may be escaped.
        if request.method == "PUT" and (b"agent" in request.target or b"%" in request.target):
            req = api.locate(request)
            if req is not None and req.path.startswith("/v1/agent/"):
                return shield.run(lambda: complete(handler(request)), request.peer[0])
        return handler(request)

    return shielded
