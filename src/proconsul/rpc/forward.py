"""Decides where a call goes: to another datacenter, to the leader, or to `rpc.serve` on this server.

Follows `ForwardRPC` in agent/consul/rpc.go. While there is no leader, a call waits for up to
`rpc_hold_timeout`, so that an election does not cause errors. It continues as soon as there is a leader
that has applied all earlier commits. If another leader appears, calls to the old one are given up.
A body is forwarded unchanged, unless this server has changed the request. `rpc.routing.outcome` decides
what may be repeated, and `rpc.policy` what is served at all. Features attach through `rpc.hooks`.

A write that still waits for a leader is dropped with its caller, because it could overwrite newer ones.
"""

import asyncio
import sys
from collections.abc import Awaitable, Callable, Coroutine, Hashable, Sequence
from functools import partial
from typing import Any, NoReturn, Protocol, cast

import msgspec
from msgspec import Struct

from proconsul.domain import errors
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.base import encode
from proconsul.net.stream import PeerInfo
from proconsul.rpc.admission import Admission, Admit, Serve, decode_response, filled_response
from proconsul.rpc.dependencies import Dependencies, current
from proconsul.rpc.dialer import Destination, HopError
from proconsul.rpc.encoding import CACHE_S, Encoded, encode_response
from proconsul.rpc.etag import ConditionalBody
from proconsul.rpc.from_branch import rules
from proconsul.rpc.from_branch.quota import BranchQuotas
from proconsul.rpc.hooks import CallHooks
from proconsul.rpc.limits import RequestLimits
from proconsul.rpc.routing.cross_dc import CrossDatacenter, Peers, deadline_of
from proconsul.rpc.routing.outcome import error_for_caller, may_repeat
from proconsul.rpc.serve import CallTokens, LocalCalls
from proconsul.rpc.table import (
    BRANCH_SEPARATOR,
    Call,
    Endpoint,
    EndpointTable,
    Method,
    Owner,
    Routing,
    options_of,
    token_of,
)
from proconsul.runtime.budget import ByteBudget
from proconsul.runtime.clients import BusyError, client
from proconsul.runtime.encoder import Encoder
from proconsul.runtime.time_limit import TimeLimit, wait_for_event
from proconsul.settings.limits import BlockingLimits, Limits, Performance
from proconsul.telemetry.metrics import Metrics
from proconsul.util.clock import Rng
from proconsul.util.errors import ProconsulError
from proconsul.util.synchronous import WOULD_WAIT, WouldWait, run_synchronously

type SendBody = Callable[[bytes], Awaitable[bytes]]
type Interceptor = Callable[
    [Method, bytes, PeerInfo, Admit, Serve, BranchQuotas | None], Awaitable[list[bytes]]
]
"""`(method, body, peer, admit, serve, quotas)` observes a call from the network, and returns
`admit(serve)`. Only the calls of branches have `quotas`."""

HOLD_STEP_FRACTION = 16
SUPERSEDED_S = 0.5
"""How long to wait for responses of the old leader once another one is known."""
FORWARDED_QUERIES_MAX = 16_384
"""How many blocking queries of clients may wait at other servers. By default, a server accepts 20,000 streams
from another one, so that some remain for writes and other reads. Both follow `rpc_max_conns_per_client`."""


class Forwarding(Peers, CallTokens, Protocol):
    """What the forwarder needs from its server."""

    request_limits: RequestLimits

    @property
    def is_leader(self) -> bool: ...

    @property
    def is_leaving(self) -> bool: ...

    def is_whole(self) -> bool:
        """Returns True on a leader that has applied everything that was committed before its term."""
        ...

    def heard_from_leader(self) -> bool:
        """Returns True if this server has caught up with a leader, and has not stalled since."""
        ...

    def leader(self) -> Destination | None:
        """Returns the leader's node and address; None if unknown."""
        ...

    def is_local_token(self, token: str) -> bool:
        """Returns True if the token exists, and is valid only in this datacenter."""
        ...

    def discovery_token(self, local_token: str) -> str:
        """Returns the token with which its holder looks up services in other datacenters, or ""."""
        ...


class ForwardConfig(Struct, frozen=True):
    """Settings of the forwarder. `hold_s` is `performance.rpc_hold_timeout`."""

    datacenter: str
    primary_datacenter: str
    hold_s: float = Performance().rpc_hold_timeout_s
    acls: bool = False
    """True if ACLs are enabled."""
    conns_per_client: int = Limits().rpc_max_conns_per_client
    """`limits.rpc_max_conns_per_client`, which other servers probably have, too. 0 or less is no limit."""
    blocking: BlockingLimits = BlockingLimits()

    @property
    def queries_max(self) -> int:
        """How many blocking queries of clients may be forwarded concurrently."""
        if self.conns_per_client <= 0:
            return sys.maxsize
        return FORWARDED_QUERIES_MAX * self.conns_per_client // Limits().rpc_max_conns_per_client


class Forwarder:
    """Receives every RPC on a server, from the network and from this process."""

    def __init__(
        self,
        config: ForwardConfig,
        server: Forwarding,
        table: EndpointTable,
        metrics: Metrics,
        rng: Rng,
        *,
        local: LocalCalls,
        check_write: Callable[[str, Any], None],
        hooks: Sequence[CallHooks],
    ) -> None:
        """`check_write(datacenter, request)` raises if a write must not be sent to the servers there."""
        self._local = local
        self._gate = local.gate
        self._check_write = check_write
        self._hooks = hooks
        (self._branches,) = (each.branch_limits for each in hooks if each.branch_limits)
        self._checks = [each.check for each in hooks if each.check]
        self._adapters = [each.adapt_write for each in hooks if each.adapt_write]
        self._encoders = {key: hook for each in hooks for key, hook in each.encoders.items()}
        self._senders = {key: hook for each in hooks for key, hook in each.senders.items()}
        self.interceptor: Interceptor | None = None
        self._config = config
        self._server = server
        self._table = table
        self.primary_datacenter = config.primary_datacenter
        self._metrics = metrics
        self._rng = rng
        self._cross_dc = CrossDatacenter(server, metrics, config.blocking)
        self._encoder = Encoder(CACHE_S)
        self._forwarded_queries = ByteBudget[Hashable](config.queries_max)
        self._admission = Admission(
            local.known_authorizer, server.resolve_token_later, acls=config.acls
        )
        self._changed = asyncio.Event()
        self._in_flight: dict[Destination, set[TimeLimit]] = {}
        self._is_trying = False
        """True while `try_call` runs a handler, which would send its requests again in a task."""

    def leader_changed(self) -> None:
        """Call this whenever `is_leader`, `is_whole()` or `leader()` may have changed."""
        changed, self._changed = self._changed, asyncio.Event()
        changed.set()
        self._gate.note_leadership()
        leader = self._server.leader()
        if leader is None:
            return
        deadline = asyncio.get_running_loop().time() + SUPERSEDED_S
        for to, calls in self._in_flight.items():
            if to.address != leader.address:
                for call in calls:
                    call.shorten(deadline)

    async def dispatch(self, name: str, body: bytes, peer: PeerInfo) -> list[bytes]:
        """Handles a call from the network. Returns the encoded response in parts."""
        self._metrics.incr("consul.rpc.request", 1)
        if self._gate.is_starting:
            await self._gate.identify(name, peer)
        if (quotas := self._branches.sender(name, peer)) is not None:
            return await self._dispatch_for_branch(quotas, name, body, peer)
        endpoint = self._table.find(name)
        serve = partial(self._serve_peer, endpoint, peer)
        try:
            self._gate.receive(endpoint.method, peer)
        except ProconsulError as error:
            if self.interceptor is None:
                raise
            refuse = partial(_refuse, error)  # the audit log records refused peers, too
            return await self.interceptor(endpoint.method, body, peer, refuse, serve, None)
        self._server.request_limits.admit(endpoint.method, peer.address)
        if self.interceptor is not None:
            admit = partial(self._admit, endpoint.method, body, peer)
            return await self.interceptor(endpoint.method, body, peer, admit, serve, None)
        return await self._admit(endpoint.method, body, peer, serve)

    def _admit(
        self, method: Method, body: bytes, peer: PeerInfo, serve: Serve
    ) -> Awaitable[list[bytes]]:
        respond = partial(self._respond, method, "", serve)
        return self._admission.admit(method, body, peer.address[0], respond)

    def _dispatch_for_branch(
        self, quotas: BranchQuotas, name: str, body: bytes, peer: PeerInfo
    ) -> Awaitable[list[bytes]]:
        endpoint = self._table.find(name.partition(BRANCH_SEPARATOR)[0])
        method = endpoint.method

        def serve(request: Any, encoded: bytes) -> Awaitable[Any]:
            return self._serve_peer(endpoint, peer, request, encoded, quotas.branch)

        def admit(serve: Serve) -> Awaitable[list[bytes]]:
            respond = partial(self._respond, method, quotas.branch, serve)
            check = partial(self._gate.receive, method, peer, quotas.branch)
            return self._branches.admit(quotas, method, body, respond, check=check)

        if self.interceptor is not None:
            return self.interceptor(method, body, peer, admit, serve, quotas)
        return admit(serve)

    def _serve_peer(
        self, endpoint: Endpoint, peer: PeerInfo, request: Any, body: bytes, branch: str = ""
    ) -> Awaitable[Any]:
        if (prepared := self._prepare(endpoint, request, peer, branch)) is not request:
            request = prepared
            body = encode(prepared)
        return self._route(endpoint, request, body, peer.address, branch=branch)

    async def _respond(
        self, method: Method, branch: str, serve: Serve, request: Any, body: bytes
    ) -> list[bytes]:
        """Serves a request, and encodes the response for the wire."""
        response = await serve(request, body)
        if isinstance(response, Encoded):
            return [response.body]
        try:
            parts = await encode_response(self._encoder, response)
        except BusyError as error:
            if method.is_read:
                raise
            raise errors.OutcomeUnknownError(str(error)) from error
        if method in self._encoders:
            return await self._encoders[method](request, parts, branch)
        return parts

    def call[RequestT, ResponseT](
        self, method: Method[RequestT, ResponseT], request: RequestT, *, is_own: bool = False
    ) -> Coroutine[Any, Any, ResponseT]:
        """Handles a call from this process. Returns the decoded response. Raises `ProconsulError`.

        `is_own` is True if the server itself needs the call, and not its agent or a user.
        """
        endpoint = self._table[method]
        return self._route(endpoint, self._prepare(endpoint, request), b"", None, is_own=is_own)

    def read(self, method: Method, request: Any, body: ConditionalBody) -> Awaitable[Any]:
        """Handles a conditional read from this process. A forwarded response stays `Encoded`."""
        endpoint = self._table[method]
        prepared = self._prepare(endpoint, request)
        return self._route(endpoint, prepared, body if prepared is request else b"", None)

    async def read_as[RequestT, ResponseT](
        self, authorizer: Authorizer, method: Method[RequestT, ResponseT], request: RequestT
    ) -> ResponseT:
        """Reads this server's state with given permissions. Raises `NoLeaderError` instead of forwarding."""
        endpoint = self._table[method]
        self._gate.handle_now(method)
        if not (method.is_read and self.can_serve(method, request)):
            raise errors.NoLeaderError
        request = self._prepare(endpoint, request)
        return cast(
            "ResponseT", await self._local.handle(endpoint, request, Call(authorizer, None))
        )

    def try_call[RequestT, ResponseT](
        self, method: Method[RequestT, ResponseT], request: RequestT
    ) -> ResponseT | None:
        """Returns the response to a read if this server can give it synchronously; None if it has to wait.

        The handler runs without suspending, so frequent reads need no task.
        """
        endpoint = self._table[method]
        if endpoint.prepare is not None:
            request = endpoint.prepare(request)
        options = options_of(request)
        if (
            not method.is_synchronous
            or options.min_query_index
            or options.require_consistent
            or not self.can_serve(method, request)
        ):
            return None
        self._is_trying = True
        try:
            response = run_synchronously(self._local.serve(endpoint, request, None))
        finally:
            self._is_trying = False
        if response is WOULD_WAIT:
            return None
        self._note_call(method, request)
        return cast("ResponseT", response)

    def _note_call(self, method: Method, request: Any) -> None:
        if (dependencies := current()) is not None and (
            authorizer := self._local.known_authorizer(token_of(request))
        ) is not None:
            dependencies.called(method, request, authorizer)

    def still_holds(self, dependencies: Dependencies) -> bool:
        """Returns True if `try_call` would give the same response again, provided that its watch is
        current."""
        return (
            self.can_serve(dependencies.method, dependencies.request)
            and self._local.known_authorizer(dependencies.request.token) is dependencies.authorizer
        )

    def can_serve(self, method: Method, request: Any) -> bool:
        """Returns True if this server can answer the request itself, as things are now."""
        if method.route is Routing.HERE:
            return True
        if method.datacenter_of(request) not in ("", self._config.datacenter):
            return False
        if method.route is Routing.DATACENTER:
            return True
        server = self._server
        if method.is_read and request.allow_stale and server.heard_from_leader():
            return True
        return server.is_leader and server.is_whole() and not server.is_leaving

    async def call_datacenter[RequestT, ResponseT](
        self, method: Method[RequestT, ResponseT], datacenter: str, request: RequestT
    ) -> ResponseT:
        """Sends the request to a server of `datacenter`, regardless of the method's route."""
        if self._is_trying:
            raise WouldWait
        if substitute := self._substitute(method, is_own=True):
            return cast("ResponseT", await self._local.serve(substitute, request, None))
        if not method.is_read:
            self._check_write(datacenter, request)
            self._check_remote_write(datacenter, request)
        request = self._without_local_token(method, request)

        def send(sent: RequestT) -> Awaitable[bytes]:
            return self._cross_dc.send(method, datacenter, sent, encode(sent))

        if datacenter == self.primary_datacenter and method in self._senders:
            response = await self._senders[method](request, send)
        else:
            response = await send(request)
        return await decode_response(method, response, request)

    def _check_remote_write(self, datacenter: str, request: Any) -> None:
        for hooks in self._hooks:
            if hooks.check_remote_write:
                hooks.check_remote_write(datacenter, request)

    def _substitute(self, method: Method, *, is_own: bool, name: str = "") -> Endpoint | None:
        """Returns the endpoint that answers here in place of another datacenter, or None to send the call."""
        for hooks in self._hooks if name else ():
            if hooks.resolve and (endpoint := hooks.resolve(method, name)):
                return endpoint
        for hooks in self._hooks:
            if hooks.substitute and (endpoint := hooks.substitute(method, is_own)):
                return endpoint
        return None

    def _without_local_token(self, method: Method, request: Any) -> Any:
        """Another datacenter would not know a local token. Without it, the anonymous policy applies."""
        token = token_of(request)
        if token and self._config.acls and self._server.is_local_token(token):
            lent = self._server.discovery_token(token) if method.is_discovery else ""
            return msgspec.structs.replace(request, token=lent)
        return request

    def _prepare(
        self, endpoint: Endpoint, request: Any, peer: PeerInfo | None = None, branch: str = ""
    ) -> Any:
        """Returns the request with the endpoint's changes; the same object if there are none."""
        if not branch:
            for check in self._checks:
                check(endpoint.method, request)
        if endpoint.attribute is not None:
            request = endpoint.attribute(request, peer)
        method = endpoint.method
        named = method.datacenter_of(request) if method.owner is Owner.PRIMARY else ""
        if endpoint.prepare is not None:
            request = endpoint.prepare(request)
        primary = self.primary_datacenter
        is_for_primary = method.route is Routing.PRIMARY and not method.is_local(request)
        if is_for_primary and request.datacenter != primary:
            request = msgspec.structs.replace(request, datacenter=primary)
        if named and named not in (self._config.datacenter, method.datacenter_of(request)):
            for hooks in self._hooks:
                if hooks.check_redirect:
                    hooks.check_redirect(named)
        return request

    async def _route(
        self,
        endpoint: Endpoint,
        request: Any,
        body: bytes,
        source: tuple[str, int] | None,
        *,
        branch: str = "",
        is_own: bool = False,
    ) -> Any:
        """Returns the response. For a call from the network, a forwarded response stays `Encoded`.

        `body` is the encoded request, or empty if it has not been encoded yet. `branch` is the sender's.
        """
        method = endpoint.method
        is_conditional = isinstance(body, ConditionalBody)
        keeps_encoding = is_conditional or source is not None
        routed = method.route is not Routing.HERE
        datacenter = method.datacenter_of(request) if routed else ""
        if datacenter not in ("", self._config.datacenter):
            if branch:
                raise rules.refusal(branch, "have a request passed on by a server")
            if substitute := self._substitute(method, is_own=is_own, name=datacenter):
                return await self._local.serve(substitute, request, source)
            if not method.is_read:
                self._check_remote_write(datacenter, request)
            if (stripped := self._without_local_token(method, request)) is not request:
                request = stripped
                body = b""
            there = partial(self._cross_dc.send, method, datacenter, request)
            response = await self._forward(method, request, body or encode(request), there, source)
            return await self._for_caller(method, request, response, keeps_encoding)
        loop = asyncio.get_running_loop()
        give_up = 0.0
        while True:
            changed = self._changed
            began = loop.time()
            is_ours = self.can_serve(method, request)
            if not is_ours:
                self._gate.forward(method, is_local=source is None)
            try:
                writes_here = is_ours and not method.is_read
                if writes_here and (
                    held := self._gate.hold(method, request, is_local=source is None)
                ):
                    await held
                    give_up = 0.0
                    continue
                if is_ours and branch:
                    call = Call(rules.access_of(method, branch).authorizer, source, branch)
                    return await self._local.handle(endpoint, request, call)
                if is_ours:
                    if is_conditional:
                        self._note_call(method, request)
                    return await self._local.serve(endpoint, request, source)
                deadline = deadline_of(request, began, self._config.blocking)
                name = f"{method.name}{BRANCH_SEPARATOR}{branch}" if branch else method.name
                leader = partial(self._to_leader, loop, name, deadline)
                response = await self._forward(
                    method, request, body or encode(request), leader, source
                )
            except (ProconsulError, TimeoutError) as error:
                now = loop.time()
                hold_s = self._config.hold_s
                has_waited = now - began >= hold_s and not isinstance(error, HopError)
                if not give_up or has_waited:
                    give_up = now + hold_s  # a query may have waited at the leader for minutes
                again = may_repeat(method, error) and not self._server.is_leaving
                deadline = deadline_of(request, began, self._config.blocking)
                if not again or now >= min(give_up, deadline):
                    # No variable may keep the error: the cycle with this frame would keep the request.
                    if error_for_caller(method, error) is error:
                        raise
                    raise error_for_caller(method, error) from error
            else:
                return await self._for_caller(method, request, response, keeps_encoding)
            await self._pause(changed)

    async def _for_caller(
        self, method: Method, request: Any, response: bytes, keeps_encoding: bool
    ) -> Any:
        if keeps_encoding:
            return Encoded(await filled_response(method, response))
        return await decode_response(method, response, request)

    async def _pause(self, changed: asyncio.Event) -> None:
        """Waits until the leader has changed, or for a moment: the change may only be visible elsewhere."""
        step = self._config.hold_s / HOLD_STEP_FRACTION
        await wait_for_event(changed, self._rng.uniform(step / 8, step))

    def _forward(
        self,
        method: Method,
        request: Any,
        body: bytes,
        send: SendBody,
        source: tuple[str, int] | None,
    ) -> Awaitable[bytes]:
        """Returns the response to `send(body)`."""
        if not method.is_read:
            datacenter = method.datacenter_of(request) or self._config.datacenter
            self._check_write(datacenter, request)
            for adapt in self._adapters:
                if (adapted := adapt(datacenter, request)) is not request:
                    request = adapted
                    body = encode(adapted)
        if client.get() and options_of(request).min_query_index:
            return self._blocking(send, body, source)
        return send(body)

    async def _blocking(self, send: SendBody, body: bytes, source: tuple[str, int] | None) -> bytes:
        """Forwards a blocking query of the current client. Raises `BusyError` if too many wait already."""
        # The address counts even without a token, because all agents watch the CA's roots without one.
        owner = client.get(), source[0] if source else ""
        # The budget counts queries, and no owner gets more than remain free.
        budget = self._forwarded_queries
        if budget.held(owner) >= budget.limit - budget.total or not budget.try_add(owner, 1):
            raise BusyError
        try:
            return await send(body)
        finally:
            budget.add(owner, -1)

    async def _to_leader(
        self, loop: asyncio.AbstractEventLoop, name: str, deadline: float, body: bytes
    ) -> bytes:
        leader = None if self._server.is_leaving else self._server.leader()
        if leader is None or self._server.is_leader:
            raise errors.NoLeaderError
        superseded = TimeLimit(loop)  # `leader_changed` sets its time
        calls = self._in_flight.setdefault(leader, set())
        calls.add(superseded)
        try:
            with superseded:
                return await self._server.send(leader, name, body, deadline)
        except TimeoutError:
            if superseded.has_expired:
                raise TimeoutError(f"{leader.node} does not lead any more") from None
            raise
        finally:
            superseded.close()
            calls.discard(superseded)
            if not calls and self._in_flight.get(leader) is calls:
                del self._in_flight[leader]


def _refuse(error: ProconsulError, _serve: object) -> NoReturn:
    raise error
