"""Lets the blocking `acme` library send its requests through the agent's own HTTP client.

`requests` would trust other roots than the agent, read responses of any size, and continue after the server
has lost its leadership.

Any request is repeated after a transient failure, because an abandoned order may have used up one of the few
certificates of a week. The CA acts on a signed request only once, since its nonce works only once.
"""

import asyncio
import ssl
from functools import partial
from io import BytesIO
from typing import Any, override

from requests import PreparedRequest, Response
from requests.adapters import BaseAdapter

from proconsul.mesh.edge.acme.schedule import OrderError
from proconsul.net.http.fetch import fetch, without
from proconsul.net.http.retry import NO_RESPONSE, TRANSIENT, retry_after_s, with_retries
from proconsul.runtime.scope import TaskScope
from proconsul.util.gourl import parse_url
lazy from proconsul.net.http.client import ClientResponse

REQUEST_S = 30.0
RESPONSE_BYTES_MAX = 256 * 1024
CONVERSATION_BYTES_MAX = 4 * 1024 * 1024
"""The library keeps all authorizations that a CA lists."""
REQUESTS_MAX = 1500
"""A CA can make the library poll without a pause. A slow order of 100 names takes about 600 requests."""


class LoopAdapter(BaseAdapter):
    """Create it on the event loop, and call `send` on a thread. All requests fail once `scope` closes."""

    def __init__(self, scope: TaskScope, tls: ssl.SSLContext | None, limit_s: float) -> None:
        """`limit_s` is the time for the whole conversation."""
        super().__init__()
        self._loop = asyncio.get_running_loop()
        self._scope = scope
        self._tls = tls
        self._limit_s = limit_s
        self._deadline = self._loop.time() + limit_s
        self._requests = 0
        self._received_bytes = 0
        self.retry_after_s = 0.0
        """The `Retry-After` of the last response, if that was an error. The library discards it."""

    @override
    def send(self, request: PreparedRequest, *_args: Any, **_kwargs: Any) -> Response:
        if self._scope.closed:
            raise OrderError("the order was cancelled")
        self._requests += 1
        if self._requests > REQUESTS_MAX or self._received_bytes > CONVERSATION_BYTES_MAX:
            raise OrderError(
                f"the CA has sent over {REQUESTS_MAX} responses or {CONVERSATION_BYTES_MAX} bytes for "
                "one order: check Directory"
            )
        result = asyncio.run_coroutine_threadsafe(self._in_scope(request), self._loop)
        # The loop may stop before it runs the request.
        return result.result(self._limit_s + REQUEST_S)

    @override
    def close(self) -> None:
        """Does nothing, because each request has its own connection."""

    async def _in_scope(self, request: PreparedRequest) -> Response:
        outcome: Response | OrderError = await self._scope.spawn("request", self._exchange(request))
        if isinstance(outcome, OrderError):
            raise outcome
        return outcome

    async def _exchange(self, request: PreparedRequest) -> Response | OrderError:
        """Returns a failure instead of raising it, which the scope would log as a bug."""
        # A CA that has never responded is probably unreachable, which the operator should learn soon.
        retried = TRANSIENT | {NO_RESPONSE} if self._requests > 1 else TRANSIENT
        self.retry_after_s = 0.0
        try:
            received = await with_retries(partial(self._fetch, request), retried, self._deadline)
            return self._converted(request, received)
        except ssl.SSLCertVerificationError as error:
            return OrderError(
                f"the certificate of {request.url} is not trusted: {error.verify_message}. Put the "
                "root of a private CA into CABundle, or install ca-certificates on the servers"
            )
        except (OSError, ValueError) as error:
            reason = str(error) or f"no response within {REQUEST_S:g} s"
            return OrderError(
                f"the request to {request.url} has failed: {reason}. The servers of the primary "
                "datacenter must reach the CA, directly or through HTTPS_PROXY"
            )

    async def _fetch(self, request: PreparedRequest) -> ClientResponse:
        headers = {name: [str(value)] for name, value in request.headers.items()}
        async with asyncio.timeout(REQUEST_S):
            return await fetch(
                request.method or "GET",
                parse_url(request.url or ""),
                without(headers, "Accept-Encoding", "Connection", "Content-Length"),
                [request.body.encode()] if isinstance(request.body, str) else [],
                tls=self._tls,
                response_bytes_max=RESPONSE_BYTES_MAX,
            )

    def _converted(self, request: PreparedRequest, received: ClientResponse) -> Response:
        if not received.is_complete:
            raise ValueError(f"the response broke off, or has over {RESPONSE_BYTES_MAX} bytes")
        self._received_bytes += len(received.body)
        self.retry_after_s = retry_after_s(received) if received.status >= 400 else 0.0
        response = Response()
        response.request = request
        response.url = request.url or ""
        response.status_code = received.status
        response.raw = BytesIO(received.body)
        response.headers.update({name.decode(): value for name, value in received.headers})
        return response
