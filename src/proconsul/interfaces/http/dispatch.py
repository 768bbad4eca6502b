"""Turns declared operations into routes, whose handlers choose the operation by method and path.

As in Consul's `agent/http_register.go`, a route is a fixed path or a prefix. Its pattern labels the metrics.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from functools import partial
from typing import NamedTuple

from proconsul.domain.errors import AclDisabledError
from proconsul.interfaces.http.api import Handler, HandlerResult, HttpApi, Route, complete
from proconsul.interfaces.http.errors import HttpError
from proconsul.interfaces.http.operation import ApiOperation, Deferred, Trait
from proconsul.interfaces.http.options import is_set
from proconsul.interfaces.http.query import ApiRequest
from proconsul.net.http import Response
from proconsul.net.http.message import text_response
from proconsul.runtime.workers import load

ALL_METHODS = ("GET", "PUT", "POST", "DELETE", "HEAD", "PATCH", "OPTIONS")
"""For routes whose handler checks the method itself."""
_ALLOW_ORDER = ("GET", "POST", "PUT", "DELETE")


class _PathForm(NamedTuple):
    """One of the paths below a pattern, with its handlers by method."""

    tail: str
    """The path after its first parameter: empty, a word such as `/clone`, or a parameter such as `/:name`."""
    handlers: dict[str, Handler]

    def matches(self, rest: str) -> bool:
        return "/" in rest if ":" in self.tail else rest.endswith(self.tail)

    def handle(self, api: HttpApi, req: ApiRequest) -> HandlerResult:
        if self.tail and ":" not in self.tail:
            req.rest = req.rest.removesuffix(self.tail)
        return self.handlers[req.request.method](api, req)


def build_routes(operations: Iterable[ApiOperation]) -> dict[str, Route]:
    """Returns the routes that serve the operations, by pattern."""
    by_pattern = defaultdict(list)
    for operation in sorted(operations, key=lambda operation: _ALLOW_ORDER.index(operation.method)):
        by_pattern[operation.pattern].append(operation)
    return {pattern: _route(pattern, shared) for pattern, shared in by_pattern.items()}


def _route(pattern: str, operations: Sequence[ApiOperation]) -> Route:
    def has(trait: Trait) -> bool:
        return any(trait in operation.traits for operation in operations)

    forms = _path_forms(operations)
    methods = tuple(dict.fromkeys(operation.method for operation in operations))
    handler: Handler
    if has(Trait.ALLOW_BY_PATH):
        handler = partial(_by_path_then_method, forms)
        methods = ALL_METHODS
    elif len(operations) == 1 and not forms[0].tail:
        handler = forms[0].handlers[methods[0]]
    else:
        handler = forms[0].handle if len(forms) == 1 else partial(_by_method_then_path, forms)
    parameters = {parameter.name for operation in operations for parameter in operation.parameters}
    return Route(
        pattern=pattern,
        cost=max((operation.cost for operation in operations), key=lambda cost: cost.computing_s),
        methods=methods,
        handler=handler,
        takes_peer="peer" in parameters,
        ignores_namespace=has(Trait.IGNORES_NAMESPACE),
        errors_have_index=has(Trait.ERRORS_HAVE_INDEX),
        has_own_body_limit=has(Trait.OWN_BODY_LIMIT),
    )


def _path_forms(operations: Sequence[ApiOperation]) -> list[_PathForm]:
    """Groups the operations by path. The path without a tail matches everything, so it comes last."""
    by_tail: dict[str, dict[str, Handler]] = defaultdict(dict)
    for operation in operations:
        _, slash, tail = operation.path.removeprefix(operation.pattern).partition("/")
        by_tail[slash + tail][operation.method] = _handler_of(operation)
    return [_PathForm(tail, by_tail[tail]) for tail in sorted(by_tail, reverse=True)]


def _handler_of(operation: ApiOperation) -> Handler:
    declared = operation.handler
    handler = partial(_load_and_handle, declared) if isinstance(declared, Deferred) else declared
    if switches := operation.switches:
        handler = partial(_drop_false_switches, switches, handler)
    return partial(_require_acls, handler) if Trait.NEEDS_ACLS in operation.traits else handler


def _by_method_then_path(forms: list[_PathForm], api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Handles a request with an allowed method. If no path matches, a handler says what is missing."""
    candidates = [form for form in forms if req.request.method in form.handlers]
    for form in candidates[:-1]:
        if form.matches(req.rest):
            return form.handle(api, req)
    return candidates[-1].handle(api, req)


def _by_path_then_method(forms: list[_PathForm], api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Handles a request with any method. OPTIONS and 405 have the form of Consul's prepared queries."""
    form = next(form for form in forms if form.matches(f"/{req.rest}"))
    method = req.request.method
    allowed = ",".join(form.handlers).encode()
    if method == "OPTIONS":
        return api.json(req, {}, b"Allow: OPTIONS,%b\r\n" % allowed)
    if method not in form.handlers:
        raise HttpError(405, f"method {method} not allowed", b"Allow: %b\r\n" % allowed)
    return form.handle(api, req)


def _drop_false_switches(
    switches: tuple[str, ...], handler: Handler, api: HttpApi, req: ApiRequest
) -> HandlerResult:
    """Makes `?recurse=false` the same as no `recurse`. Consul would delete the tree."""
    for name in switches:
        if req.has(name) and not is_set(req, name):
            del req.params[name]
    return handler(api, req)


def _require_acls(handler: Handler, api: HttpApi, req: ApiRequest) -> HandlerResult:
    if not api.config.acl.enabled:
        return text_response(401, AclDisabledError.MESSAGE)
    return handler(api, req)


async def _load_and_handle(deferred: Deferred, api: HttpApi, req: ApiRequest) -> Response:
    handler: Handler = getattr(await load(deferred.module), deferred.name)
    return await complete(handler(api, req))
