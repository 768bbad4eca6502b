"""Answers conditional reads on a server, for other agents and for its own HTTP interface.

A read runs in the ordinary way, and its tag is compared afterwards. The dependencies of the response are kept
under the tag. While they hold, by the rules of docs/design/reads.md, the tag is confirmed
without running the endpoint.

Responses above 512 KiB get no tag. A stored read takes about 2 KiB on the agent and 1 KiB on the leader, up
to 48 and 32 MiB.
"""

import os
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, cast

from proconsul.domain.base import decode
from proconsul.domain.options import QueryOptions
from proconsul.net.stream import PeerInfo
from proconsul.reads.cache import CachedRead, ValidatedCache
from proconsul.rpc import etag as tags
from proconsul.rpc.admission import decode_response
from proconsul.rpc.dependencies import Dependencies
from proconsul.rpc.encoding import Encoded
from proconsul.rpc.etag import NOT_MODIFIED, ConditionalBody, Revalidated, TaggedRead, etag_of
from proconsul.rpc.forward import Forwarder
from proconsul.rpc.limits import RequestLimits
from proconsul.rpc.methods import policy_of
from proconsul.rpc.table import Method
from proconsul.runtime.scheduler import checkpoint, throttle
from proconsul.runtime.scope import TaskScope
from proconsul.telemetry.metrics import Metrics
from proconsul.telemetry.recording import MetricsRecording
from proconsul.util.errors import ProconsulError

BYTES_MAX = 32 << 20
"""The memory of all tags."""
_OF_READS = tuple(f"consul.{part}." for part in ("rpc", "health", "catalog"))
"""The metrics in which a confirmed read counts like any other."""


class ConditionalReads:
    """Implements `rpc.etag.ConditionalReader`, and serves the calls of batch streams."""

    def __init__(
        self,
        forwarder: Forwarder,
        limits: RequestLimits,
        consistent_read: Callable[[], Awaitable[None]],
        scope: TaskScope,
        metrics: Metrics,
    ) -> None:
        """`consistent_read()` returns once a quorum has confirmed that this server leads."""
        self._forwarder = forwarder
        self._limits = limits
        self._consistent_read = consistent_read
        self._scope = scope
        self._cache = ValidatedCache[Dependencies]("tags", BYTES_MAX, metrics)
        self._unverified: list[tuple[bytes, CachedRead[Dependencies], Callable[[bool], None]]] = []
        """The `consistent` reads that wait for the next round with the quorum."""
        self._is_verifying = False

    def confirm(self, etag: bytes, done: Callable[[bool], None]) -> None:
        """Calls `done` with True if the read would return the response with this tag; False if unknown."""
        entry = self._cache.get(etag)
        if entry is None or self._scope.closed:
            done(False)
        elif not entry.value.request.require_consistent:
            done(self._check(etag, entry))
        elif not entry.value.watch.is_current(entry.value.index):
            self._cache.discard(etag)
            done(False)  # the read itself will ask the quorum
        else:
            self._unverified.append((etag, entry, done))
            if not self._is_verifying:
                self._is_verifying = True
                _ = self._scope.spawn("verify", self._verify())

    def dispatch(self, name: str, body: bytes, peer: PeerInfo) -> Awaitable[list[bytes]]:
        """Handles a call from the network. Returns the encoded response in parts, or `[NOT_MODIFIED]`."""
        if isinstance(body, ConditionalBody) and policy_of(name).is_cacheable:
            return self._compare(name, body, peer)
        return self._forwarder.dispatch(name, bytes(body), peer)

    async def fetch[QueryT: QueryOptions, ResponseT](
        self, method: Method[QueryT, ResponseT], request: QueryT, body: bytes
    ) -> tuple[ResponseT, bytes]:
        with Dependencies() as dependencies, MetricsRecording() as counted:
            response = await self._forwarder.read(method, request, ConditionalBody.of(body, b""))
        if isinstance(response, Encoded):
            etag = etag_of(method.name, body, [response.body])
            return await decode_response(method, response.body, request), etag
        etag = os.urandom(tags.ETAG_BYTES)  # a response of our own has no encoding to digest
        return response, etag if self._keep(etag, body, dependencies, counted) else b""

    def revalidate(self, read: TaggedRead, done: Callable[[Revalidated], None]) -> None:
        self.confirm(read.etag, partial(self._continue, read, done))

    def _continue(
        self, read: TaggedRead, done: Callable[[Revalidated], None], is_current: bool
    ) -> None:
        if is_current:
            done(NOT_MODIFIED)
            return
        request = decode(read.body, cast("type[Any]", read.method.request))
        if self._forwarder.can_serve(read.method, request) or self._scope.closed:
            done(None)
        else:
            forward = partial(self._forward, read, request)
            _ = self._scope.spawn("revalidate", throttle(tags.report(forward, done)))

    async def _forward(self, read: TaggedRead, request: Any) -> bytes | None:
        body = ConditionalBody.of(read.body, read.etag)
        response = await self._forwarder.read(read.method, request, body)
        return response.body if isinstance(response, Encoded) else None

    async def _compare(self, name: str, body: ConditionalBody, peer: PeerInfo) -> list[bytes]:
        with Dependencies() as dependencies, MetricsRecording() as counted:
            parts = await self._forwarder.dispatch(name, body, peer)
        if parts == [NOT_MODIFIED] or not (etag := etag_of(name, body, parts)):
            return parts
        self._keep(etag, body, dependencies, counted)
        return [NOT_MODIFIED] if etag == body.etag else parts

    def _keep(
        self, etag: bytes, body: bytes, dependencies: Dependencies, counted: MetricsRecording
    ) -> bool:
        if not dependencies.are_complete or len(body) > tags.REQUEST_BYTES_MAX:
            return False
        if dependencies.request.allow_stale:  # the response includes its age
            return False
        dependencies.compact()
        self._cache.count_miss()
        self._cache.put(etag, dependencies, len(body), counted.only(_OF_READS))
        return True

    def _check(self, etag: bytes, entry: CachedRead[Dependencies]) -> bool:
        """Returns True, and counts the read, if all dependencies hold."""
        dependencies = entry.value
        if (
            not self._limits.enabled  # otherwise the forwarder has to admit each call
            and self._forwarder.still_holds(dependencies)
            and dependencies.watch.is_current(dependencies.index)
        ):
            self._cache.count_hit(entry)
            return True
        self._cache.discard(etag)
        return False

    async def _verify(self) -> None:
        """Asks the quorum once for all reads that arrived before the round began."""
        try:
            while self._unverified:
                reads = self._unverified
                self._unverified = []
                leads = True
                try:
                    await self._consistent_read()
                except ProconsulError:
                    leads = False
                for etag, entry, done in reads:
                    await checkpoint()
                    done(leads and self._check(etag, entry))
        finally:
            self._is_verifying = False
