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
        # Keys are ruled out first, to save the most frequent write from being parsed twice.
        if request.method == "PUT" and not request.target.startswith(b"/v1/kv/"):
            req = api.locate(request)
            if req is not None and req.path.startswith("/v1/agent/"):
                return shield.run(lambda: complete(handler(request)), request.peer[0])
        return handler(request)

    return shielded
