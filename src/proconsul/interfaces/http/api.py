"""The HTTP API: finds the endpoint of a request, applies Consul's general rules, translates errors.

`HttpApi` is the handler that `net.http.HttpServer` calls, and `admit` is its `admit`.
"""

import ipaddress
import logging
import time
from collections.abc import Callable, Coroutine, Hashable, Mapping
from functools import cached_property, lru_cache, partial
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from proconsul.agent.agent import Agent
from proconsul.config.runtime import RuntimeConfig
from proconsul.domain.acl.authorizer import (
    UNPRIVILEGED_BYTES_MAX,
    UNPRIVILEGED_VALUES_MAX,
    require_for_large_request,
)
from proconsul.domain.errors import MissingPermissionError, PermissionDeniedError
from proconsul.domain.golang.json import to_json
from proconsul.domain.golang.parse import estimate_values
from proconsul.domain.options import QueryOptions
from proconsul.interfaces.http.compression import Compressor
from proconsul.interfaces.http.cross_origin import READS_WITH_EFFECTS, refuse_cross_origin
from proconsul.interfaces.http.errors import HttpError, method_not_allowed, translate
from proconsul.interfaces.http.json_body import count_rows, encode_json, is_lazy
from proconsul.interfaces.http.options import (
    consistency_of,
    refuse_other_places,
    token_of,
)
from proconsul.interfaces.http.paths import Patterns
from proconsul.interfaces.http.query import ApiRequest, decode_path, parse_params, split_target
from proconsul.interfaces.http.request_log import FailedRequest
from proconsul.interfaces.http.responses import (
    FAILED_QUERY_HEAD,
    JSON_HEAD,
    VARY_HEAD,
    accepts_gzip,
    cache_key,
    meta_head,
    redirect,
)
from proconsul.net.http import Request, Response
from proconsul.net.http.message import text_response
from proconsul.net.http.profiler import Profiler
from proconsul.net.http.protocol import COUNTED_BYTES_MIN
from proconsul.reads.agent_cache.types import CacheType
from proconsul.reads.exchange import announce_read
from proconsul.rpc.filters import UNPRIVILEGED_FILTER_CHARS_MAX, require_for_long_filter
from proconsul.rpc.table import Cost, Method
from proconsul.runtime.budget import REQUESTS_BYTES_MAX, Account, ByteBudget, charge
from proconsul.runtime.clients import ANONYMOUS, caller, client, set_if_changed
from proconsul.runtime.encoder import Chunks, Encoder
from proconsul.runtime.scheduler import FairSemaphore, budget_s
from proconsul.runtime.single_flight import SingleFlight
from proconsul.runtime.workers import compute
from proconsul.telemetry.metrics import Labels
from proconsul.util.errors import ProconsulError
from proconsul.util.nesting import VALUE_BYTES, VALUES_MAX
lazy from proconsul.diagnostics.inventory.service_list import ServiceLists
lazy from proconsul.diagnostics.overview.viewers import Viewers

log = logging.getLogger("proconsul.http")

type HandlerResult = Response | Coroutine[Any, Any, Response]
type Handler = Callable[[HttpApi, ApiRequest], HandlerResult]

INLINE_VALUES_MAX = 3072
"""A body with this many values is decoded on the event loop, in a few milliseconds."""
BODY_BYTES_MAX = 1 << 20
"""The largest body, except for keys, transactions and snapshots, which have their own limits."""
INVENTORIES_MAX = 2
"""How many requests may hold the catalogs of all datacenters in memory concurrently."""
METRICS_QUERIES_MAX = 4
"""How many requests the metrics proxy sends concurrently. One client gets half of them."""
_NO_CONSOLE = (
    "Consul Agent: UI disabled. "
    "To enable, set ui_config.enabled=true in the agent configuration and restart."
)
_UNKNOWN = "not a recognized HTTP API endpoint"
_NO_VERSION = "if attempting to use the HTTP API, ensure the path starts with '/v1/'"
_SPOOLED = (b"/v1/snapshot", b"/v1/snapshot/dry-run")
_TRANSACTIONS = (b"/v1/txn", b"/v1/internal/config/transaction", b"/v1/internal/config/review")
_READS = frozenset({"GET", "HEAD", "OPTIONS"})
_LOGGED = frozenset({403, 405})
"""Refusals that are logged although they are `HttpError`s. Clients see to the others themselves."""


class Route(Struct, frozen=True):
    """The operations that share a pattern. A pattern that ends with `/` matches all paths below it."""

    pattern: str
    cost: Cost
    """What its most expensive request costs this agent, apart from the RPCs that it makes."""
    methods: tuple[str, ...]
    handler: Handler
    takes_peer: bool = False
    ignores_namespace: bool = False
    errors_have_index: bool = False
    has_own_body_limit: bool = False


class _PendingResponse(Response):
    """A response whose long body is still being encoded. `complete` waits for it."""

    def __init__(self, status: int, head: bytes, encoding: SingleFlight[Chunks]) -> None:
        super().__init__(status, head=head)
        self.encoding = encoding


class HttpApi:
    """Consul's HTTP API in front of an agent."""

    def __init__(self, agent: Agent, config: RuntimeConfig, routes: Mapping[str, Route]) -> None:
        self.agent = agent
        self.config = config
        self._write_networks = [ipaddress.ip_network(n) for n in config.http.allow_write_http_from]
        self.profiler = Profiler()
        self.on_definition: Callable[[object], None] = lambda _definition: None
        """Gets each service and check that a request is about to register with this agent."""
        self._encoder = Encoder()
        self._compressor = Compressor()
        self.inventories = FairSemaphore(INVENTORIES_MAX)
        self.metrics_queries = FairSemaphore(
            METRICS_QUERIES_MAX, of_client=METRICS_QUERIES_MAX // 2
        )
        self._memory = ByteBudget[Hashable](REQUESTS_BYTES_MAX)
        self._routes = routes
        self._patterns = Patterns(routes)
        self._head = self._configured_head = b"".join(
            f"{name}: {value}\r\n".encode("latin-1")
            for name, value in config.http.response_headers.items()
        )
        if config.translate_wan_addrs:
            self._head += b"X-Consul-Translate-Addresses: true\r\n"
        policy = b"allow" if config.acl.default_policy != "deny" else b"deny"
        self._head += b"X-Consul-Default-Acl-Policy: %b\r\n" % policy
        self._route_head = self._head + VARY_HEAD

    # -- entry points of the HTTP server

    def __call__(self, request: Request) -> HandlerResult:
        """Answers a request. Returns a coroutine only if something has to be waited for."""
        started = time.perf_counter()
        try:
            path, query = self._path(request)
            if (pattern := self._patterns.find(path, request)) is None:
                response = self._outside(path, query, request)
                response.head += self._configured_head
                return response
        except HttpError as error:
            return text_response(error.status, error.text, error.head)
        route = self._routes[pattern]
        try:
            result = self._handle(route, path, query, request)
        except Exception as error:  # noqa: BLE001 - the edge where all errors become responses
            result = self._failed(request, error, route)
        if not isinstance(result, Response) or isinstance(result, _PendingResponse):
            return self._finish_later(result, request, route, started)
        if not self._finish(result, request, route, started):
            return self._compressor.compress_long(result)
        return result

    def admit(self, request: Request) -> Response | None:
        """Returns a refusal if the body should not even be sent, or None.

        It may be larger than allowed, or a snapshot that must not be stored.
        """
        target = request.target
        if target.startswith(_SPOOLED):
            return self._admit_spooled(request)
        refusal = None
        if target.startswith(b"/v1/kv/"):
            limit = self.config.limits.kv_max_value_size
            if request.content_length > limit:
                refusal = too_large(request.content_length, limit, KV_HINT)
        elif not target.startswith(_TRANSACTIONS):
            refusal = _body_too_large(request.content_length)
        if refusal is not None:
            refusal.head = self._route_head + refusal.head
        return refusal

    def _admit_spooled(self, request: Request) -> Response | None:
        """Refuses snapshots of clients that may not restore them, as there is capacity for only a few."""
        try:
            path, query = self._path(request)
            if path in self._routes and (refusal := self._check(self._routes[path], path, request)):
                return refusal
            req = ApiRequest(request, path, "", parse_params(query))
            if req.first("dc") in ("", self.config.datacenter) and self._may_restore(req) is False:
                raise PermissionDeniedError
        except ProconsulError as error:
            found = translate(error)
            return text_response(found.status, found.text, self._route_head + found.head)
        return None

    def is_known_to_restore(self, request: Request) -> bool:
        """Returns True if the agent already knows that the request's token may restore snapshots here."""
        try:
            path, query = self._path(request)
            return bool(self._may_restore(ApiRequest(request, path, "", parse_params(query))))
        except ProconsulError:
            return False

    def _may_restore(self, req: ApiRequest) -> bool | None:
        """Returns None if a server would have to be asked. Raises `ProconsulError` for an unknown token."""
        authorizer = self.agent.access.known(self.token(req))
        return None if authorizer is None else authorizer.snapshot()

    @staticmethod
    def spools(request: Request) -> bool:
        """Returns True if the body is a snapshot to restore, which may be too large for memory."""
        return request.method == "PUT" and request.target.partition(b"?")[0] in _SPOOLED

    # -- for handlers

    @cached_property
    def service_lists(self) -> ServiceLists:
        """The services of all datacenters. Most agents never load this code."""
        return ServiceLists(self.config.datacenter, self.agent.rpc, self.agent.scope)

    @cached_property
    def viewers(self) -> Viewers:
        """The probe results that each token has seen. Most agents never load this code."""
        return Viewers(self.config.datacenter, self.agent.rpc, self.agent.scope.spawn)

    def token(self, req: ApiRequest) -> str:
        """Returns the request's ACL token, or the agent's default token."""
        return token_of(req, self.config)

    def datacenter(self, req: ApiRequest) -> str:
        """Returns `?dc`, or the agent's datacenter."""
        return req.first("dc") or self.config.datacenter

    def write_options(self, req: ApiRequest) -> dict[str, Any]:
        """Returns the datacenter and the token, as keyword arguments for an RPC request."""
        return {"datacenter": self.datacenter(req), "token": self.token(req)}

    async def decode[T](self, read: Callable[[bytes], T], body: bytes) -> T:
        """Returns or raises what the pure function `read` does. A large JSON body is read on a thread."""
        is_small = (
            len(body) <= UNPRIVILEGED_BYTES_MAX and estimate_values(body) <= INLINE_VALUES_MAX
        )
        return read(body) if is_small else await compute(read, body)

    def json(
        self,
        req: ApiRequest,
        document: Any,
        head: bytes = b"",
        status: int = 200,
        *,
        cache: bool = False,
    ) -> Response:
        """Returns a JSON response. Wrap long lists in `Rows`. Raises `BusyError`.

        With `cache`, equal requests share the encoding of an equal document. Its rows must be immutable.
        """
        newline = "pretty" in req.params
        head = head + JSON_HEAD
        pretty = self.config.dev_mode or newline
        if not pretty and not is_lazy(document):
            return Response(status, to_json(document), head)
        encode = partial(encode_json, document, pretty=pretty, newline=newline)
        key = (cache_key(req), newline) if cache else None
        rows = count_rows(document)
        body = self._encoder.encode(document, rows, encode, key, is_watched="index" in req.params)
        if isinstance(body, bytes):
            return Response(status, body, head)
        if isinstance(body, tuple):
            return Response(status, head=head, chunks=body)
        return _PendingResponse(status, head, body)

    def query[QueryT: QueryOptions, ResponseT](
        self,
        method: Method[QueryT, ResponseT],
        request: QueryT,
        render: Callable[[ResponseT], Response],
        *,
        heed_max_stale: bool = True,
        cache: CacheType[QueryT, ResponseT] | None = None,
    ) -> HandlerResult:
        """Calls `method` and renders the result, synchronously if the agent need not wait.

        With `heed_max_stale`, a response older than `max_stale` is fetched again from the leader.
        With `cache`, the response may come from the agent's cache if the request asks for that.
        `render` may depend only on the result, the HTTP request, and the configuration.
        """
        exchange = announce_read(method, request)
        if cache is not None and self.may_use_cache(request):
            return self.cached(cache, request, render)
        out = self.agent.try_rpc(method, request)
        if out is not None and not (heed_max_stale and _too_stale(request, out)):
            return render(out)
        call = self.agent.rpc if exchange is None else exchange.call
        return self._query_later(call, method, request, render, heed_max_stale=heed_max_stale)

    def may_use_cache(self, request: Any) -> bool:
        """Returns True if the request has `?cached` and the configuration allows it."""
        return bool(request.use_cache) and self.config.http.use_cache

    async def cached[QueryT: QueryOptions, ResponseT](
        self,
        kind: CacheType[QueryT, ResponseT],
        request: QueryT,
        render: Callable[[ResponseT], Response],
    ) -> Response:
        """Renders a response from the agent's cache. Headers tell its age and whether it was a hit."""
        out, meta = await self.agent.cache.get(kind, request)
        response = render(await self.within_max_stale(kind.method, request, out))
        head = f"Age: {meta.age_s:.0f}\r\nX-Cache: HIT\r\n" if meta.hit else "X-Cache: MISS\r\n"
        response.head += head.encode("ascii")
        return response

    async def _query_later[QueryT: QueryOptions, ResponseT](
        self,
        call: Callable[[Method[QueryT, ResponseT], QueryT], Coroutine[Any, Any, ResponseT]],
        method: Method[QueryT, ResponseT],
        request: QueryT,
        render: Callable[[ResponseT], Response],
        *,
        heed_max_stale: bool,
    ) -> Response:
        out = await call(method, request)
        return render(await self.within_max_stale(method, request, out) if heed_max_stale else out)

    async def within_max_stale[QueryT: QueryOptions, ResponseT](
        self, method: Method[QueryT, ResponseT], request: QueryT, out: ResponseT
    ) -> ResponseT:
        """Returns `out`, or the leader's response if `out` is older than the request allows."""
        if not _too_stale(request, out):
            return out
        fresh = replace(request, allow_stale=False, max_stale_duration_ns=0)
        return await self.agent.rpc(method, fresh)

    @staticmethod
    def meta(out: Any, request: Any = None) -> bytes:
        """Returns the X-Consul headers. With `request` they include the consistency that it asked for."""
        return meta_head(out, "" if request is None else consistency_of(request))

    # -- routing

    def locate(self, request: Request) -> ApiRequest | None:
        """Returns the request as its handler gets it; None if it is malformed or has no route."""
        try:
            path, query = self._path(request)
            pattern = self._patterns.find(path, request)
            params = parse_params(query)
        except HttpError:
            return None
        return None if pattern is None else ApiRequest(request, path, path[len(pattern) :], params)

    def _path(self, request: Request) -> tuple[str, bytes]:
        raw, query = split_target(request.target)
        path = decode_path(raw)
        if not _is_printable(path) and not (
            self.config.disable_http_unprintable_char_filter or _removes(request.method, path)
        ):
            raise HttpError(400)
        return path, query

    def _outside(self, path: str, query: bytes, request: Request) -> Response:
        """Answers a path without a route: the index page, a redirect as by Go's ServeMux, or 404."""
        if (canonical := self._patterns.canonical(path)) != path:
            return redirect(canonical, query, request)
        if path == "/" and self.config.ui.enabled:
            return redirect(self.config.ui.content_path, b"", request)
        if path == "/":
            return text_response(200, _NO_CONSOLE)
        return text_response(
            404, f"Invalid URL path: {_UNKNOWN if '/v1/' in path else _NO_VERSION}\n"
        )

    def _handle(self, route: Route, path: str, query: bytes, request: Request) -> HandlerResult:
        params = parse_params(query)
        if (refusal := self._check(route, path, request)) is not None:
            return refusal
        req = ApiRequest(request, path, path[len(route.pattern) :], params)
        acls = self.config.acl.enabled
        token = req.token() or self.config.default_token() if acls else ""
        refuse_other_places(
            req,
            route.pattern,
            takes_peer=route.takes_peer,
            ignores_namespace=route.ignores_namespace,
        )
        if token and not self.agent.access.has_been_valid(token):
            token = ""  # otherwise every invented token would count as another client
        set_if_changed(client, caller(request.peer[0], token, acls=acls))
        set_if_changed(budget_s, route.cost.computing_s)
        if request.body and request.method == "GET":
            log.warning(
                "GET request has a non-empty body that will be ignored: path=%s", route.pattern
            )
        if client.get() == ANONYMOUS and len(req.first("filter")) > UNPRIVILEGED_FILTER_CHARS_MAX:
            return self._handle_long_filter(route, req)
        if len(request.body) > COUNTED_BYTES_MIN:
            return self._handle_large(route, req)
        return route.handler(self, req)

    async def _handle_long_filter(self, route: Route, req: ApiRequest) -> Response:
        """Checks the caller first, because some handlers compile the filter before a server sees it."""
        token = self.token(req)
        authorizer = await self.agent.access.authorizer(token)
        if caller("", token, acls=True) == ANONYMOUS:
            require_for_long_filter(authorizer)
        return await self._handle_large(route, req)

    async def _handle_large(self, route: Route, req: ApiRequest) -> Response:
        """Answers a request with a large body, if its token may send it and there is memory to decode it."""
        body = req.request.body
        if not route.has_own_body_limit and (refusal := _body_too_large(len(body))) is not None:
            return refusal
        values = 0 if route.pattern == "/v1/kv/" else estimate_values(body)
        if len(body) > UNPRIVILEGED_BYTES_MAX or values > UNPRIVILEGED_VALUES_MAX:
            require_for_large_request(await self.agent.access.authorizer(self.token(req)))
        charge(2 * VALUE_BYTES * min(values, VALUES_MAX))  # once as JSON, and once as structs
        return await complete(route.handler(self, req))

    def _check(self, route: Route, path: str, request: Request) -> Response | None:
        """Applies the rules that do not need the body, and answers OPTIONS. Raises `HttpError`."""
        config = self.config
        if config.http.block_endpoints and path.startswith(config.http.block_endpoints):
            raise HttpError(403, "Endpoint is blocked by agent configuration")
        method = request.method
        if method not in route.methods:
            if method == "OPTIONS":
                allow = ",".join(("OPTIONS", *route.methods)).encode()
                return Response(200, b"", b"Allow: " + allow + b"\r\n")
            raise method_not_allowed(method, route.methods)
        if method not in _READS or path.startswith(READS_WITH_EFFECTS):
            refuse_cross_origin(request, config.http.response_headers)
        if config.http.allow_write_http_from and method not in _READS:
            self._check_write_access(request)
        return None

    def _check_write_access(self, request: Request) -> None:
        # The socket in this directory replaces the loopback port, so its callers count as local.
        local = "127.0.0.1" if self.config.unix_sockets.directory else ""
        try:
            address = ipaddress.ip_address(request.peer[0] or local)
        except ValueError:
            raise HttpError(500, "unable to parse remote addr") from None
        if not any(address in network for network in self._write_networks):
            raise HttpError(403, "Access is restricted")

    # -- the end of every response

    async def _finish_later(
        self,
        coming: HandlerResult,
        request: Request,
        route: Route,
        started: float,
    ) -> Response:
        try:
            with Account(self._memory):
                result = await complete(coming)
        except Exception as error:  # noqa: BLE001 - the edge where all errors become responses
            result = self._failed(request, error, route)
        if not self._finish(result, request, route, started):
            return await self._compressor.compress_long(result)
        return result

    def _finish(self, response: Response, request: Request, route: Route, started: float) -> bool:
        """Adds the general headers. Returns False if the body still has to be compressed."""
        response.head = self._route_head + response.head
        labels = _timer_labels(request.method, route.pattern)
        self.agent.metrics.sample("consul.api.http", (time.perf_counter() - started) * 1e3, labels)
        encoding = request.header(b"accept-encoding")
        if encoding and response.stream is None and accepts_gzip(encoding):
            return self._compressor.compress_short(response)
        return True

    def _failed(self, request: Request, error: Exception, route: Route) -> Response:
        if isinstance(error, MissingPermissionError) and (req := self.locate(request)):
            error = error.for_token(self.agent.access.accessor(self.token(req)))
        if not isinstance(error, ProconsulError):
            log.exception("request failed: %s", request.method, exc_info=error)
        found = translate(error)
        if not isinstance(error, HttpError) or error.status in _LOGGED:
            log.error("%s", FailedRequest(request, found.text, self.agent.access.is_secret))
        head = found.head
        if route.errors_have_index and request.method == "GET" and found is not error:
            head += FAILED_QUERY_HEAD
        return text_response(found.status, found.text, head)


@lru_cache(1024)
def _timer_labels(method: str, pattern: str) -> Labels:
    """Unusual methods share a label, so that clients cannot add series."""
    is_usual = method in _READS or method in ("PUT", "POST", "DELETE", "PATCH")
    return ("method", method if is_usual else "OTHER"), ("path", pattern[1:].replace("/", "_"))


def _is_printable(path: str) -> bool:
    """Bytes that are not UTF-8 count as printable, because Go reads them as U+FFFD."""
    return path.isprintable() or path.encode(errors="replace").decode().isprintable()


def _removes(method: str, path: str) -> bool:
    """Returns True if a request removes something.

    Its path may have unprintable characters: they are allowed in a body that registers a name.
    """
    return method == "DELETE" or path.startswith(
        ("/v1/agent/service/deregister/", "/v1/agent/check/deregister/")
    )


def _body_too_large(size: int) -> Response | None:
    return None if size <= BODY_BYTES_MAX else too_large(size, BODY_BYTES_MAX)


async def complete(result: HandlerResult) -> Response:
    """Returns the response, after waiting for it if it is still being made."""
    response = result if isinstance(result, Response) else await result
    if isinstance(response, _PendingResponse):
        return Response(response.status, head=response.head, chunks=await response.encoding)
    return response


KV_HINT = " See https://www.consul.io/docs/agent/options.html#kv_max_value_size."


def too_large(size: int, limit: int, hint: str = "") -> Response:
    """Returns a 413 with Consul's text. It closes the connection, as the body will not be read."""
    text = f"Request body({size} bytes) too large, max size: {limit} bytes.{hint}"
    response = text_response(413, text)
    response.close = True
    return response


def _too_stale(request: Any, out: Any) -> bool:
    if not request.allow_stale:
        return False
    return bool(0 < request.max_stale_duration_ns < out.last_contact_ns)
