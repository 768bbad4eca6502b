"""Answers a call on this server: resolves its token, and runs its handler. `rpc.forward` chooses the server.

Once the handler of a write has begun, cancelling its caller cannot leave it half done.
"""

import time
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from functools import partial
from typing import Any, Protocol

import msgspec

from proconsul.domain import errors
from proconsul.domain.acl.authorizer import EVERYTHING, NOBODY, Authorizer
from proconsul.rpc.filters import UNPRIVILEGED_FILTER_CHARS_MAX, require_for_long_filter
from proconsul.rpc.gate import CallGate
from proconsul.rpc.table import Call, Endpoint, options_of, peer_of, token_of
from proconsul.rpc.token_watches import TokenWatches
from proconsul.runtime.clients import client
from proconsul.runtime.scheduler import budget_s
from proconsul.runtime.shield import WriteShield
from proconsul.telemetry.metrics import Metrics
from proconsul.util.errors import ProconsulError


class CallTokens(Protocol):
    """Resolves the tokens of calls."""

    def resolve_token(self, token: str) -> Authorizer | None:
        """Returns the token's authorizer, or None if other servers have to be asked. Raises `DomainError`."""
        ...

    async def resolve_token_later(self, token: str) -> Authorizer:
        """Returns the token's authorizer, and asks other servers for it if necessary."""
        ...


@dataclass(slots=True)
class LocalCalls:
    """Serves the calls that have reached the right server."""

    tokens: CallTokens
    gate: CallGate
    metrics: Metrics
    token_watches: TokenWatches
    shield: WriteShield
    accessor: Callable[[str], str]
    """Returns the ID by which errors name a token."""

    def known_authorizer(self, token: str) -> Authorizer | None:
        """Returns what the token may do, or None if that is not known here and now."""
        try:
            return self.tokens.resolve_token(token)
        except ProconsulError:
            return None

    def serve(
        self, endpoint: Endpoint, request: Any, source: tuple[str, int] | None
    ) -> Coroutine[Any, Any, Any]:
        """Answers on this server, with the permissions of the request's token."""
        if source is None and endpoint.method.is_read:  # the forwarder has admitted a write
            self.gate.handle_now(endpoint.method)
        if not endpoint.needs_token or (
            endpoint.resolves is not None and not endpoint.resolves(request)
        ):
            return self.handle(endpoint, request, Call(NOBODY, source))
        if not options_of(request).min_query_index and (
            authorizer := self.known_authorizer(token_of(request))
        ):
            return self.handle(endpoint, request, Call(authorizer, source))
        return self._authorize(endpoint, request, source)

    async def _authorize(
        self, endpoint: Endpoint, request: Any, source: tuple[str, int] | None
    ) -> Any:
        """Resolves the token before the handler runs, and again after a blocking query."""
        tokens = self.tokens
        token = token_of(request)
        refusal: errors.DomainError | None = None
        try:
            authorizer = tokens.resolve_token(token) or await tokens.resolve_token_later(token)
        except errors.DomainError as error:
            refusal = error
            authorizer = NOBODY
        if refusal is not None:
            if endpoint.token_last:
                await self._raise_other_errors(endpoint, request, source)
            raise refusal
        if not options_of(request).min_query_index or authorizer is EVERYTHING:
            return await self.handle(endpoint, request, Call(authorizer, source))
        response = None
        with self.token_watches.while_unchanged(token, authorizer):
            response = await self.handle(endpoint, request, Call(authorizer, source))
        # The query may have waited for minutes. The token may have been deleted or changed since.
        current = tokens.resolve_token(token) or await tokens.resolve_token_later(token)
        if current is authorizer and response is not None:
            return response
        request = msgspec.structs.replace(request, min_query_index=0)
        return await self.handle(endpoint, request, Call(current, source))

    async def _raise_other_errors(
        self, endpoint: Endpoint, request: Any, source: tuple[str, int] | None
    ) -> None:
        """Raises errors of the request that Consul reports before an unknown token.

        The handler runs without any permissions, so it changes nothing.
        """
        if options_of(request).min_query_index:
            request = msgspec.structs.replace(request, min_query_index=0)
        if len(options_of(request).filter) > UNPRIVILEGED_FILTER_CHARS_MAX:
            return
        try:
            await endpoint.handler(request, Call(NOBODY, source))
        except errors.PermissionDeniedError:
            return

    async def handle(self, endpoint: Endpoint, request: Any, call: Call) -> Any:
        """Runs the handler with the permissions in `call`, and within the endpoint's time limit."""
        method = endpoint.method
        if endpoint.refuses_peer and peer_of(request):
            raise errors.DomainError(f"{method.name} does not support specifying a peer")
        if len(options_of(request).filter) > UNPRIVILEGED_FILTER_CHARS_MAX:
            require_for_long_filter(call.authorizer)
        timer = method.timer
        started = time.perf_counter() if timer else 0.0  # `timing.timed` would cost a generator
        limit_s = endpoint.cost.computing_s
        before = None if budget_s.get() == limit_s else budget_s.set(limit_s)
        try:
            if not endpoint.is_shielded:
                return await endpoint.handler(request, call)
            write = partial(endpoint.handler, request, call)
            return await self.shield.run(write, client.get(), call.source[0] if call.source else "")
        except errors.MissingPermissionError as error:
            accessor = self.accessor(token_of(request))
            raise call.authorizer.denial(error, accessor) from None
        finally:
            if before is not None:
                budget_s.reset(before)
            if timer is not None:
                self.metrics.sample(timer, (time.perf_counter() - started) * 1000)
