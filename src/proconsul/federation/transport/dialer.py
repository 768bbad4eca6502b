"""Opens streams to servers' RPC ports: directly at home, through mesh gateways to other datacenters.

Through a gateway, the connection uses native TLS with exactly one ALPN name. SNI and the expected name in
the certificate are `<node>.server.<dc>.<domain>` (Consul's `pool.DialTimeoutWithRPCType` with
`OutgoingALPNRPCWrapper`). Gateways are tried side by side, each with a head start over the next, as
RFC 8305 does with addresses. A gateway that drops packets therefore costs only `HEAD_START_S`.
"""

import asyncio
import itertools
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import cast

from proconsul.domain.federation.server_names import server_name
from proconsul.federation.transport.locator import Gateway, GatewayLocator
from proconsul.federation.transport.names import ANY_NODE
from proconsul.net.stream import PushStream
from proconsul.rpc.dialer import Destination, Dialer, DialStage, HopError, Purpose
from proconsul.runtime.scope import TaskScope
from proconsul.telemetry.metrics import Metrics

log = logging.getLogger("proconsul.gateway_locator")

HEAD_START_S = 0.5
"""How long one gateway may take before the next one is tried at the same time."""

ATTEMPT_S_MAX = 5.0
"""The time limit of one gateway for the TCP connection and the TLS handshake together."""

_OVERTAKEN = "no answer yet, although a gateway that was dialled later has answered"

type TlsConnect = Callable[[tuple[str, int], str, str, float], Awaitable[PushStream]]
"""(gateway address, server name, ALPN name, deadline) -> verified stream. Raises `HopError` without
datacenter and gateway, which the dialer adds, or another `ProconsulError`."""


class FederationDialer:
    """The `rpc.dialer.Dialer` of a server in a federation."""

    def __init__(
        self,
        datacenter: str,
        domain: str,
        direct: Dialer,
        locator: GatewayLocator,
        connect: TlsConnect,
        metrics: Metrics,
        routed: Callable[[str], bool] = lambda _: False,
        *,
        reports: bool = True,
    ) -> None:
        """`routed(datacenter)` returns True if its servers are dialled without gateways.

        With `reports`, the locator learns which gateways have worked or failed.
        """
        self._datacenter = datacenter
        self._domain = domain
        self._routed = routed
        self._direct = direct
        self._locator = locator
        self._connect = connect
        self._metrics = metrics
        self._reports = reports

    def for_probes(self) -> FederationDialer:
        """Returns a dialer with the same routes, which changes no metrics and no order of gateways."""
        return FederationDialer(
            datacenter=self._datacenter,
            domain=self._domain,
            direct=self._direct,
            locator=self._locator,
            connect=self._connect,
            metrics=Metrics(),
            routed=self._routed,
            reports=False,
        )

    async def dial(self, to: Destination, purpose: Purpose, deadline: float) -> PushStream:
        """Connects directly or through the best gateway. `deadline` is a time on the event loop's clock.

        Raises `HopError`.
        """
        if to.datacenter == self._datacenter or self._routed(to.datacenter):
            return await self._direct.dial(to, purpose, deadline)
        loop = asyncio.get_running_loop()
        gateways = self._locator.candidates(to.datacenter, loop.time())
        if purpose.is_introduction:  # it may have been promoted again without our knowledge
            gateways += self._locator.of_former_primary(to.datacenter)
            gateways += self._locator.last_resorts(to.datacenter, loop.time())
        if not gateways:
            raise HopError(DialStage.NO_GATEWAY, to.datacenter, self._locator.describe())
        return await self._race([*dict.fromkeys(gateways)], to, purpose, deadline)

    async def dial_through(
        self, gateway: Gateway, to: Destination, purpose: Purpose, deadline: float
    ) -> PushStream:
        """Connects through one gateway and reports the result to the locator. Raises `HopError`.

        A failure is not reported if the dial had no more than `HEAD_START_S`, as a late gossip probe may.
        """
        loop = asyncio.get_running_loop()
        limit = min(deadline, loop.time() + ATTEMPT_S_MAX)
        has_fair_time = limit - loop.time() > HEAD_START_S
        name = server_name(to.datacenter, self._domain, "" if to.node == ANY_NODE else to.node)
        labels = (("gateway", str(gateway)), ("datacenter", to.datacenter))
        self._metrics.incr("consul.federation.gateway.dial", 1, labels)
        try:
            stream = await self._connect(gateway.address, name, purpose.alpn, limit)
        except HopError as error:
            self._metrics.incr("consul.federation.gateway.dial_failed", 1, labels)
            if self._reports and has_fair_time:
                self._locator.failed(gateway, to.datacenter, loop.time(), error.reason)
            raise HopError(error.hop, to.datacenter, error.reason, str(gateway)) from error
        if self._reports:
            self._locator.worked(gateway, to.datacenter)
        return stream

    async def _race(
        self, gateways: Sequence[Gateway], to: Destination, purpose: Purpose, deadline: float
    ) -> PushStream:
        errors: list[HopError] = []
        waiting = list(gateways)
        started: dict[asyncio.Task[PushStream | HopError], Gateway] = {}
        running: set[asyncio.Task[PushStream | HopError]] = set()
        async with TaskScope("dial") as scope:
            try:
                while waiting or running:
                    if waiting:
                        gateway = waiting.pop(0)
                        attempt = self.dial_through(gateway, to, purpose, deadline)
                        task = scope.spawn(str(gateway), _quiet(attempt))
                        started[task] = gateway
                        running.add(task)
                    done, running = await asyncio.wait(
                        running,
                        timeout=HEAD_START_S if waiting else None,
                        return_when=asyncio.FIRST_COMPLETED,
                    )
                    winner = _settle(done, errors)
                    if winner is not None:
                        self._report_overtaken(started, winner, to.datacenter)
                        return winner.result()
            finally:
                for task in running:
                    task.add_done_callback(_discard)
        raise _summary(errors, to.datacenter)

    def _report_overtaken(
        self,
        started: Mapping[asyncio.Task[PushStream | HopError], Gateway],
        winner: asyncio.Task[PushStream],
        datacenter: str,
    ) -> None:
        """Reports gateways that started before the winner and have not answered. They are tried last."""
        for task, gateway in itertools.takewhile(
            lambda item: item[0] is not winner, started.items()
        ):
            if not task.done():
                labels = (("gateway", str(gateway)), ("datacenter", datacenter))
                self._metrics.incr("consul.federation.gateway.dial_failed", 1, labels)
                if self._reports:
                    now = asyncio.get_running_loop().time()
                    self._locator.failed(gateway, datacenter, now, _OVERTAKEN)


async def _quiet(attempt: Awaitable[PushStream]) -> PushStream | HopError:
    """Returns errors instead of raising them, so that the scope does not log a crashed task."""
    try:
        return await attempt
    except HopError as error:
        return error


def _settle(
    done: set[asyncio.Task[PushStream | HopError]], errors: list[HopError]
) -> asyncio.Task[PushStream] | None:
    """Returns the first successful attempt, or None. Closes the streams of other successful ones."""
    winner: asyncio.Task[PushStream] | None = None
    for task in done:
        result = task.result()
        if isinstance(result, HopError):
            errors.append(result)
        elif winner is None:
            winner = cast("asyncio.Task[PushStream]", task)
        else:
            result.abort()
    return winner


def _discard(task: asyncio.Task[PushStream | HopError]) -> None:
    """Closes the stream of an attempt that succeeded too late."""
    if not task.cancelled() and task.exception() is None:
        result = task.result()
        if not isinstance(result, HopError):
            result.abort()


def _summary(errors: Sequence[HopError], datacenter: str) -> HopError:
    """Returns the failure that got furthest, with the reasons of the other gateways."""
    order = list(DialStage)
    furthest = max(errors, key=lambda error: order.index(error.hop))
    others = [f"{e.gateway}: {e.hop.value}: {e.reason}" for e in errors if e is not furthest]
    reason = furthest.reason + (f" (also tried {'; '.join(others)})" if others else "")
    summary = HopError(furthest.hop, datacenter, reason, furthest.gateway)
    summary.__cause__ = furthest  # `federation.status.collector` reads the causes
    return summary
