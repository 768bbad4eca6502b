"""The single probes that `federation.status` makes, each with its own deadline."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from msgspec import Struct

from proconsul.domain.server_names import server_name
from proconsul.federation.dialer import TlsConnect
from proconsul.federation.locator import Gateway
from proconsul.federation.status_causes import Failure, failure_of
from proconsul.net.stream import PeerInfo, PushStream
from proconsul.rpc.connection import RpcClientStream
from proconsul.rpc.dialer import Destination, Dialer, Purpose
from proconsul.util.address import host_port
from proconsul.util.errors import ProconsulError

if TYPE_CHECKING:
    from proconsul.net.stream import Stream

PROBE_S = 3.0
"""Time limit of one probe, including connection and TLS."""
SILENT_S = 1.0
"""The same for a datacenter that is known to be silent. It is probed only to learn which hop fails."""
PROBES_MAX = 32
"""How many probes run at the same time, so that a report does not open too many connections."""

_EMPTY_MAP = b"\x80"


class ProbeOutcome(Struct, frozen=True):
    """The result of a probe: the round-trip time of `Status.Ping` in seconds, or a failure."""

    failure: Failure | None = None
    round_trip_s: float | None = None
    peer: PeerInfo | None = None

    @property
    def is_ok(self) -> bool:
        return self.failure is None

    def as_json(self) -> dict[str, Any]:
        """Returns the fields that describe the result in a row of the report."""
        out: dict[str, Any] = {
            "Reachable": self.is_ok,
            "RoundTripMS": milliseconds(self.round_trip_s),
        }
        if self.failure is not None:
            out |= self.failure.as_json()
        if (peer := self.peer) is not None:
            out["Peer"] = {
                "Address": host_port(peer.address),
                "ServerName": peer.server_name or "",
                "Names": list(peer.dns_names),
                "ALPN": peer.alpn or "",
            }
        return out


class FederationProber:
    """Makes the probes of one report: at most `PROBES_MAX` concurrently, and none after `deadline`."""

    def __init__(
        self,
        domain: str,
        dialer: Dialer,
        connect: TlsConnect | None,
        deadline: float,
        is_silent: Callable[[str], bool],
    ) -> None:
        """`is_silent(datacenter)` returns True if calls to it are not sent at present."""
        self._domain, self._dialer, self._connect = domain, dialer, connect
        self._deadline, self._is_silent = deadline, is_silent
        self._slots = asyncio.Semaphore(PROBES_MAX)

    async def server(self, to: Destination) -> ProbeOutcome:
        """Pings one server over the route of normal calls."""
        return await self._ping(partial(self._dialer.dial, to, Purpose.RPC_SINGLE), to.datacenter)

    async def gateway(self, gateway: Gateway, datacenter: str) -> ProbeOutcome:
        """Pings any server of `datacenter` through this gateway only."""
        connect = self._connect
        assert connect is not None, "there are no gateways without federation"
        name = server_name(datacenter, self._domain)
        dial = partial(connect, gateway.address, name, Purpose.RPC_SINGLE.alpn)
        return await self._ping(dial, datacenter)

    async def timed(self, call: Callable[[float], Awaitable[str]]) -> tuple[str, ProbeOutcome]:
        """Makes `call(deadline)`. Returns its response ("" after a failure), and how long it took."""
        async with self._slots:
            until = self._until(PROBE_S)
            started = time.perf_counter()
            try:
                async with asyncio.timeout_at(until):
                    response = await call(until)
            except (ProconsulError, TimeoutError) as error:
                return "", ProbeOutcome(failure_of(error))
            return response, ProbeOutcome(None, time.perf_counter() - started)

    async def _ping(
        self, dial: Callable[[float], Awaitable[Stream]], datacenter: str
    ) -> ProbeOutcome:
        async with self._slots:
            until = self._until(SILENT_S if self._is_silent(datacenter) else PROBE_S)
            stream: Stream | None = None
            try:
                # Slightly later than `until`, because the dialer's own error says more than a timeout.
                async with asyncio.timeout_at(until + 0.5):
                    stream = await dial(until)
                    started = time.perf_counter()
                    client = RpcClientStream(cast(PushStream, stream))
                    await client.call("Status.Ping", _EMPTY_MAP)
                    return ProbeOutcome(None, time.perf_counter() - started, stream.peer)
            except (ProconsulError, TimeoutError) as error:
                return ProbeOutcome(failure_of(error))
            finally:
                if stream is not None:
                    stream.abort()

    def _until(self, timeout_s: float) -> float:
        return min(self._deadline, asyncio.get_running_loop().time() + timeout_s)


def milliseconds(seconds: float | None) -> float | None:
    """Rounds to three decimal places."""
    return None if seconds is None else round(seconds * 1000, 3)
