"""Sends the calls of a client agent to the servers of its datacenter.

The router chooses the server. A server that fails goes to the end of the router's list
(agent/consul/client.go, agent/router/manager.go). `cluster.server_backoff` decides when to dial it again.
"""

import asyncio
import logging
import random
from collections.abc import Callable
from functools import partial
from typing import Any, cast

from proconsul.agent.call_limit import CallLimit
from proconsul.cluster.router import Router
from proconsul.cluster.server_backoff import ServerBackoff
from proconsul.cluster.server_meta import ServerMeta
from proconsul.config.runtime import RuntimeConfig
from proconsul.domain import errors
from proconsul.domain.base import decode, encode
from proconsul.domain.options import QueryOptions
from proconsul.reads.leader_route import LeaderRoute
from proconsul.rpc import methods
from proconsul.rpc.admission import decode_response
from proconsul.rpc.caller import with_options
from proconsul.rpc.client.pool import ConnectionPool, Finish
from proconsul.rpc.etag import Revalidated, TaggedRead, etag_of, report
from proconsul.rpc.routing.cross_dc import CALL_S, deadline_of
from proconsul.rpc.routing.outcome import error_for_caller, may_repeat
from proconsul.rpc.table import Method, Routing
from proconsul.runtime.clients import BusyError
from proconsul.runtime.scheduler import throttle
from proconsul.runtime.scope import TaskScope
from proconsul.telemetry.metrics import Metrics
from proconsul.util.address import host_port
from proconsul.util.errors import ProconsulError, RemoteError
from proconsul.util.throttle import LogDeduplicator

log = logging.getLogger("proconsul.client")


class ServerCalls:
    """Tries servers for as long as `rpc_hold_timeout`. Implements `rpc.etag.ConditionalReader`."""

    def __init__(
        self,
        config: RuntimeConfig,
        router: Router,
        pool: ConnectionPool,
        backoff: ServerBackoff,
        metrics: Metrics,
        limit: CallLimit,
        scope: TaskScope,
        leader: LeaderRoute,
    ) -> None:
        self._datacenter = config.identity.datacenter
        self._hold_s = config.performance.rpc_hold_timeout_s
        self._primary = config.identity.primary_datacenter
        self._timeout_s = max(config.limits.rpc_client_timeout_s, 0) or CALL_S
        self._has_managed_ca = config.agent_ca.enabled
        self._router = router
        self._pool = pool
        self._backoff = backoff
        self._scope = scope
        self._metrics = metrics
        self._limit = limit
        self._blocking = config.blocking
        self._clock = asyncio.get_running_loop().time
        self._failures = LogDeduplicator()
        self._rng = random.SystemRandom()
        self.leader = leader

    async def call[RequestT, ResponseT](
        self, method: Method[RequestT, ResponseT], request: RequestT
    ) -> ResponseT:
        """Returns the response of a server. Raises `ProconsulError`."""
        self._admit(method)
        response = await self._send(method, request, encode(request), self._clock())
        return await decode_response(method, response, request)

    async def fetch[QueryT: QueryOptions, ResponseT](
        self, method: Method[QueryT, ResponseT], request: QueryT, body: bytes
    ) -> tuple[ResponseT, bytes]:
        self._admit(method)
        response = await self._send(method, request, body, self._clock())
        etag = etag_of(method.name, body, [response])
        return await decode_response(method, response, request), etag

    def revalidate(self, read: TaggedRead, done: Callable[[Revalidated], None]) -> None:
        self._metrics.incr("consul.client.rpc", 1)
        now = self._clock()
        server = self._choose(now, for_leader=read.datacenter == self._datacenter)
        received = partial(self._received, read, done, now, server)
        deadline = now + self._timeout_s
        if server is None or not self._pool.start(server.destination, read, deadline, received):
            received(None)

    def _received(
        self,
        read: TaggedRead,
        done: Callable[[Revalidated], None],
        began: float,
        server: ServerMeta | None,
        outcome: bytes | Finish | None,
    ) -> None:
        """Passes on a short response. Only long responses, errors and calls to Consul need a task."""
        if isinstance(outcome, bytes):
            done(outcome)
        elif self._scope.closed:
            done(None)
        else:
            request = decode(read.body, cast("type[Any]", read.method.request))
            first = (server, outcome) if server and outcome else None
            send = partial(self._send, read.method, request, read.body, began, first)
            _ = self._scope.spawn("revalidate", throttle(report(send, done)))

    def _admit(self, method: Method) -> None:
        self._metrics.incr("consul.client.rpc", 1)
        self._limit.admit(method)

    def _choose(self, now: float, *, for_leader: bool, is_stale: bool = False) -> ServerMeta | None:
        if is_stale and (replica := self._router.read_replica()):
            return replica
        leader = self.leader.choose(now) if for_leader else None
        return leader or self._backoff.choose()

    def _check_capability(self, method: Method, server: ServerMeta) -> None:
        """Raises `UnknownMethodError` if gossip says that the server lacks the method.

        Under the managed CA, the server is asked anyway. A revoked machine still has the gossip key, and
        could otherwise make proxies fall back to roots that accept its certificates.
        """
        if not (self._has_managed_ca or server.has(method.capability)):
            raise errors.UnknownMethodError(f"method {method.name}")

    def _check_write(self, method: Method, request: Any, via: ServerMeta) -> None:
        self._router.check_write(self._datacenter, request, via)
        if method.is_local(request) and request.datacenter not in ("", self._primary):
            self._router.check_local_write(request.datacenter, via)

    async def _send(
        self,
        method: Method,
        request: Any,
        body: bytes,
        began: float,
        first: tuple[ServerMeta, Finish] | None = None,
    ) -> bytes:
        """Returns the encoded response. `first` is an attempt that has been started already."""
        deadline = deadline_of(request, began, self._blocking, self._timeout_s)
        blocks = getattr(request, "min_query_index", 0)
        is_stale = method.is_read and getattr(request, "allow_stale", False)
        is_local = getattr(request, method.datacenter_field, "") in ("", self._datacenter)
        for_leader = method.route is Routing.LEADER and is_local and not (blocks or is_stale)
        # As in a view, the hold of this watch begins when its server is lost. Groups have no views.
        holds_anew = blocks and method is methods.HEALTH_SERVICE_NODES
        server, finish = first or (
            self._choose(began, for_leader=for_leader, is_stale=is_stale),
            None,
        )
        while True:
            failure: ProconsulError | None = None
            if server is not None:
                if method.capability and finish is None:
                    self._check_capability(method, server)
                if not method.is_read:
                    self._check_write(method, request, server)
                    adapted = self._router.adapt_write(self._datacenter, request)
                    body = body if adapted is request else encode(adapted)
                try:
                    if finish is not None:
                        return await finish()
                    return await self._pool.rpc(server.destination, method.name, body, deadline)
                except BusyError:  # this agent is busy, and the server is not to blame
                    raise
                except ProconsulError as error:
                    failure = error
                    repeat = may_repeat(method, error)
                    if repeat or not isinstance(error, RemoteError):
                        # A server that answers but knows no leader may be cut off from the others.
                        self.failed(server, method, error)
                    if not repeat:
                        if (failure := error_for_caller(method, error)) is error:
                            raise
                        raise failure from error
                    if is_stale and server.offers_reads:
                        self._router.read_failed(server, error, is_local=is_local)
                        # The voters get their chance, even if the query has blocked for long.
                        holds_anew = True
                        is_stale = False
                    if holds_anew:
                        began = self._clock()
                        deadline = max(deadline, began + self._timeout_s)
                        holds_anew = False
            if self._clock() >= began + self._hold_s:
                if failure is None:  # the pool counts the other failures
                    self._metrics.incr("consul.client.rpc.failed")
                raise failure or errors.NoServersError()
            if blocks:
                body = encode(with_options(request, min_query_index=0))
            await self._pause(server, began + self._hold_s)
            server = self._backoff.choose()
            finish = None

    def failed(self, server: ServerMeta, method: Method, error: ProconsulError) -> None:
        """Logs a failed call, and prefers other servers from now on."""
        where = host_port(server.address)
        is_new = self._failures.should_log(f"{where} {error}", self._clock())
        log.log(
            logging.ERROR if is_new else logging.DEBUG,
            "RPC failed to server: method=%s server=%s error=%s",
            method, where, error,
        )  # fmt: skip
        self._router.failed(server)
        self.leader.failed(server)

    async def _pause(self, failed: ServerMeta | None, deadline: float) -> None:
        if failed is None or self._backoff.is_paused(failed):
            await self._backoff.wait_for_server(deadline)
        else:  # It was reached, but may have no leader.
            step = self._hold_s / 16
            await asyncio.sleep(self._rng.uniform(step / 8, step))
