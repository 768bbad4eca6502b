"""Records HTTP requests in the audit log. It wraps the API, and is loaded only if `audit` is enabled.

Requests are classified by the route that serves them, so no spelling of a path avoids the log (compare
CVE-2021-28156). The response cache in front of it stores no response that is recorded.
"""

import re
import time
from collections.abc import Coroutine, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from proconsul.audit import disclosures, outcomes
from proconsul.audit.calls import RpcAudit
from proconsul.audit.log import RECOVERY, AuditEvent, Principal
from proconsul.audit.objects import listed_fields
from proconsul.interfaces.http.api import HandlerResult, HttpApi
from proconsul.interfaces.http.cross_origin import READS_WITH_EFFECTS
from proconsul.interfaces.http.query import ApiRequest
from proconsul.net.http import Request, Response
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from proconsul.util.address import host_port
from proconsul.util.redact import HIDDEN

_RECORDED_READS = (*READS_WITH_EFFECTS, "/v1/operator/keyring")
_TTL_UPDATES = tuple(f"/v1/agent/check/{verb}/" for verb in ("pass", "warn", "fail", "update"))
"""They are recorded if they change the status."""
_ROUTINE = (
    *_TTL_UPDATES, "/v1/session/renew/", "/v1/agent/connect/authorize", "/v1/discovery-chain/",
    "/v1/internal/acl/authorize", "/v1/acl/rules/translate", "/v1/acl/templated-policy/preview/",
    "/v1/internal/acl/check-rules",
)  # fmt: skip
"""Heartbeats, and reads that use POST."""
_PUBLIC_PATH = re.compile(
    r"/v1/(?:kv|catalog|health|config|connect|coordinate|discovery-chain|event|session|internal/ui"
    r"|acl/(?:policy|role|binding-rule|auth-method)|operator/federation/(?:promote|remove)"
    r"|agent/(?:service|check|health|connect|force-leave))/.*"
    r"|/v1/peering/[a-z0-9-]{1,63}|/v1/agent/join/[^=]*|/v1/agent/token/[a-z_]*|/debug/pprof/[a-z]*",
    re.DOTALL,
)
"""Paths that end with a name. Others may end with a secret, and are shown only up to the route's pattern."""
_PARAMETERS = ("dc", "recurse", "cas", "enable", "force", "prune", "wan", "source", "destination")
_ERROR_BYTES_MAX = 4096

_current: ContextVar[AuditEvent | None] = ContextVar("audit_event", default=None)


class HttpAudit:
    """Takes the place of `HttpApi` as the handler and the `admit` of an `HttpServer`."""

    def __init__(self, api: HttpApi, calls: RpcAudit) -> None:
        """Intercepts the RPCs of the handlers, too, because those name the objects."""
        self._api = api
        self._calls = calls
        self._log = calls.log
        self._rpc, api.agent.rpc = api.agent.rpc, self._intercept
        api.on_definition = _note_definition

    def __call__(self, request: Request) -> HandlerResult:
        """Answers a request, and records it when it ends or is abandoned."""
        if (req := self._api.locate(request)) is None:
            return self._api(request)
        event = self._begin(req)
        with _describing(event):
            result = self._api(request)
        if not isinstance(result, Response):
            return self._finish_later(event, req, result)
        self._finish(event, req, result)
        return result

    def admit(self, request: Request) -> Response | None:
        """Returns the API's refusal of a body that has not been sent yet, and records it."""
        refusal = self._api.admit(request)
        if refusal is not None and (req := self._api.locate(request)) is not None:
            self._finish(self._begin(req), req, refusal)
        return refusal

    def _begin(self, req: ApiRequest) -> AuditEvent:
        event = AuditEvent("HTTPEvent", time.time_ns())
        method = req.request.method
        if method == "GET":
            event.is_routine = not req.path.startswith(_RECORDED_READS)
        else:
            event.is_routine = method in ("HEAD", "OPTIONS") or req.path.startswith(_ROUTINE)
        if not event.is_routine:
            event.principal = self._identify(req)
        return event

    def _identify(self, req: ApiRequest) -> Principal | None:
        secret = req.token() or self._api.config.default_token()
        if self._api.agent.tokens.is_agent_master(secret):
            return Principal(secret, RECOVERY)
        return self._log.identify(secret)

    async def _finish_later(
        self, event: AuditEvent, req: ApiRequest, coming: Coroutine[Any, Any, Response]
    ) -> Response:
        response = None
        before = self._check_status(req)
        try:
            with _describing(event):
                response = await coming
            return response
        finally:
            if (status := self._check_status(req)) != before:
                event.is_routine = False
                event.object = {"id": req.rest, "status": status}
            self._finish(event, req, response)

    def _check_status(self, req: ApiRequest) -> str:
        check = self._api.agent.local.check(req.rest) if req.path.startswith(_TTL_UPDATES) else None
        return "" if check is None else check.status

    def _finish(self, event: AuditEvent, req: ApiRequest, response: Response | None) -> None:
        if response is None:
            event.outcome = outcomes.UNKNOWN
        elif response.status >= 400 and event.outcome is outcomes.SUCCESS:
            event.outcome = outcomes.of_message(
                response.body[:_ERROR_BYTES_MAX].decode("latin-1"),
                outcomes.DENIED if response.status == 403 else outcomes.FAILURE,
            )
        if not event.is_wanted:
            return
        event.status = "" if response is None else str(response.status)
        event.principal = event.principal or self._identify(req)
        event.request = _describe(req)
        self._log.record(event)

    def _intercept[RequestT, ResponseT](
        self, method: Method[RequestT, ResponseT], request: RequestT
    ) -> Coroutine[Any, Any, ResponseT]:
        event = _current.get()
        if event is not None and disclosures.may_disclose(method, request):
            return self._observe_read(event, method, request)
        if event is None or (method.is_routine and method is not methods.TXN_READ):
            return self._rpc(method, request)
        event.is_routine |= method.is_read
        return self._observe(event, method, request)

    async def _observe_read[RequestT, ResponseT](
        self, event: AuditEvent, method: Method[RequestT, ResponseT], request: RequestT
    ) -> ResponseT:
        response = await self._rpc(method, request)
        self._calls.note_secrets(event, method, request, response)
        return response

    async def _observe[RequestT, ResponseT](
        self, event: AuditEvent, method: Method[RequestT, ResponseT], request: RequestT
    ) -> ResponseT:
        self._calls.note_request(event, method, request)
        try:
            response = await self._rpc(method, request)
        except Exception as error:
            event.outcome = outcomes.of_error(error)
            raise
        self._calls.note_response(event, method, request, response)
        return response


@contextmanager
def _describing(event: AuditEvent) -> Iterator[None]:
    token = _current.set(event)
    try:
        yield
    finally:
        _current.reset(token)


def _note_definition(definition: object) -> None:
    if (event := _current.get()) is not None:
        event.object = listed_fields(definition)


def _describe(req: ApiRequest) -> dict[str, Any]:
    request = req.request
    is_public = not req.rest or _PUBLIC_PATH.fullmatch(req.path)
    return {
        "operation": request.method,
        "endpoint": req.path if is_public else req.path.removesuffix(req.rest) + HIDDEN,
        "query_params": {name: req.first(name) or "true" for name in _PARAMETERS if req.has(name)},
        "remote_addr": host_port(request.peer) if request.peer[0] else "@",
        "user_agent": request.header(b"user-agent"),
        "host": request.header(b"host"),
        "forwarded_for": request.header(b"x-forwarded-for"),
    }
