"""Sends a call to the servers of another datacenter, one after the other.

Follows `forwardDC` in agent/consul/rpc.go, which tries only one server. `rpc.forward` decides which calls go
there, and `rpc.routing.outages` knows which datacenters are silent.
"""

import asyncio
import logging
from contextlib import nullcontext, suppress
from typing import Any, Protocol

from msgspec import MsgspecError, Raw, msgpack

from proconsul.domain import errors
from proconsul.rpc import methods
from proconsul.rpc.blocking import JITTER_FRACTION
from proconsul.rpc.dialer import Destination
from proconsul.rpc.routing.leaderless import is_cut_off, servers_to_skip
from proconsul.rpc.routing.outages import SLOW_S, Outages
from proconsul.rpc.routing.outcome import error_for_caller, may_repeat
from proconsul.rpc.table import Method
from proconsul.runtime.clients import BusyError, client
from proconsul.settings.limits import BlockingLimits
from proconsul.util.errors import ProconsulError, RemoteError
from proconsul.util.redact import HIDDEN, SECRET_CHARS_MIN
from proconsul.util.throttle import LogDeduplicator
lazy from proconsul.telemetry.metrics import Metrics

log = logging.getLogger("proconsul.rpc")

CALL_S = 15.0
"""How long a forwarded call may make no progress. For a blocking query, its waiting time is added."""
CROSS_DC_SERVERS_MAX = 3
"""How many servers of another datacenter one call may try."""


def deadline_of(request: Any, now: float, limits: BlockingLimits, timeout_s: float = 0.0) -> float:
    """Returns when a forwarded call that begins at `now` must be making progress, on the same clock."""
    if getattr(request, "min_query_index", 0):
        # The server that answers probably has either our limits or the default ones.
        wait_s = request.max_query_time_ns / 1e9 or max(
            limits.default_s, BlockingLimits().default_s
        )
        longest_s = max(limits.max_s, limits.default_s, BlockingLimits().max_s)
        return now + min(wait_s, longest_s) * (1 + 1 / JITTER_FRACTION) + (timeout_s or CALL_S)
    return now + (timeout_s or CALL_S)


def with_remaining_wait(body: bytes, left_s: float) -> bytes:
    """Shortens the wait of an encoded blocking query that is repeated `left_s` before its deadline."""
    wait_ns = max(1, int((left_s - CALL_S) / (1 + 1 / JITTER_FRACTION) * 1e9))
    with suppress(MsgspecError, KeyError, UnicodeError):  # other requests stay as they are
        fields = msgpack.decode(body, type=dict[str, Raw])
        if msgpack.decode(fields["MinQueryIndex"], type=int):
            asked = fields.get("MaxQueryTime")
            asked_ns = msgpack.decode(asked, type=int) if asked else 0
            return msgpack.encode(fields | {"MaxQueryTime": min(asked_ns or wait_ns, wait_ns)})
    return body


class Peers(Protocol):
    """What a server knows about other servers, and how it calls them."""

    outages: Outages

    def servers(self, datacenter: str) -> list[Destination]:
        """Returns servers of another datacenter, in the order to try; empty if none is alive."""
        ...

    def knows_datacenter(self, datacenter: str) -> bool: ...

    def failed_server(self, to: Destination) -> None:
        """Reports that a call to this server failed, so that others are preferred."""
        ...

    async def send(self, to: Destination, method: str, body: bytes, deadline: float) -> bytes:
        """Sends one RPC through the connection pool. Returns the body of the response."""
        ...


class CrossDatacenter:
    """The calls of one server to other datacenters."""

    def __init__(
        self, peers: Peers, metrics: Metrics, limits: BlockingLimits | None = None
    ) -> None:
        self._peers = peers
        self._metrics = metrics
        self._limits = limits or BlockingLimits()
        self._failures = LogDeduplicator()

    async def send(self, method: Method, datacenter: str, request: Any, body: bytes) -> bytes:
        """Sends `body`, which is the encoded `request`. Returns the body of the response.

        Raises `ProconsulError`: the remote server's error, or that of the last server that was tried.
        """
        servers = self._servers(datacenter)
        outages = self._peers.outages
        if (silence := outages.error(datacenter)) is not None:
            raise silence
        self._metrics.incr("consul.rpc.cross-dc", 1, (("datacenter", datacenter),))
        loop = asyncio.get_running_loop()
        started = loop.time()
        deadline = deadline_of(request, started, self._limits)
        blocks = bool(getattr(request, "min_query_index", 0))
        # If we give up on a write, nobody knows whether it happened. A client's blocking query may outlast
        # a short outage. Our own replication loops ask again as soon as the datacenter answers.
        fails_fast = method.is_read and not (blocks and client.get())
        failure: ProconsulError = errors.DatacenterNotAvailableError()
        for to in servers[:CROSS_DC_SERVERS_MAX]:
            try:
                with outages.fail_fast(to, blocks=blocks) if fails_fast else nullcontext():
                    response = await self._peers.send(to, method.name, body, deadline)
            except (ProconsulError, TimeoutError) as error:
                if isinstance(error, errors.DeposedInBranchError) or (
                    isinstance(error, errors.DeposedError) and error.is_bare
                ):
                    failure = error
                    continue
                if isinstance(error, errors.DomainError | RemoteError | BusyError):
                    raise
                failure = error_for_caller(method, error)
                self._peers.failed_server(to)
                if loop.time() - started >= SLOW_S:
                    outages.suspect(datacenter, error)
                self._log_failure(to, datacenter, method, failure)
                is_skipped = fails_fast and outages.error(datacenter) is not None
                if is_skipped or not may_repeat(method, error):
                    break
            else:
                if method is methods.SUBSCRIPTION_POLL and is_cut_off(response):
                    await self._move_on(servers, request.min_query_index)
                return response
        raise failure

    async def _move_on(self, servers: list[Destination], poll: int) -> None:
        for to in servers[: await servers_to_skip(servers, poll, self._peers.send)]:
            self._peers.failed_server(to)

    def _servers(self, datacenter: str) -> list[Destination]:
        """Returns at least one server, or raises `DomainError`."""
        if servers := self._peers.servers(datacenter):
            return servers
        is_known = self._peers.knows_datacenter(datacenter)
        if self._should_log(datacenter):
            reason = "no server can be reached" if is_known else "no path was found"
            shown = datacenter if is_known or len(datacenter) < SECRET_CHARS_MIN else HIDDEN
            log.warning(
                "RPC request for DC is currently failing as %s: datacenter=%s", reason, shown
            )
        raise errors.DatacenterNotAvailableError if is_known else errors.NoPathToDatacenterError

    def _log_failure(
        self, to: Destination, datacenter: str, method: Method, failure: ProconsulError
    ) -> None:
        should_log = self._should_log(f"{to.node}.{datacenter} {failure}")
        log.log(
            logging.ERROR if should_log else logging.DEBUG,
            "RPC failed to server in DC: server=%s datacenter=%s method=%s error=%s",
            to.node,
            datacenter,
            method.name,
            failure,
        )

    def _should_log(self, what: str) -> bool:
        return self._failures.should_log(what, asyncio.get_running_loop().time())
