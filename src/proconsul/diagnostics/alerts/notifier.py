"""Drives `decision`: looks at the sites, and keeps each receiver up to date. It decides nothing itself."""

import asyncio
import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from functools import partial

from proconsul.diagnostics.alerts.decision import AlertState, Problems, advance, difference
from proconsul.diagnostics.alerts.errors import DeliveryError
from proconsul.diagnostics.alerts.problems import Sites, observe
from proconsul.diagnostics.alerts.receivers import ReceiverClient, heartbeat_of, receivers_of
from proconsul.diagnostics.alerts.wording import message_of, trial_message
from proconsul.domain.diagnosis.alert_test import ReceiverResult
from proconsul.domain.diagnosis.causes import alerts
from proconsul.domain.diagnosis.findings import Finding
from proconsul.runtime.backoff import Backoff
from proconsul.runtime.scope import TaskScope, run_concurrently
from proconsul.runtime.workers import compute
from proconsul.server.context import ServerContext

LOOK_S = 5.0
PAUSE_S = 30.0
"""The least time between two messages to one receiver. The news of that time are sent together."""
RETRY_S_MAX = 300.0
HEARTBEAT_S = 60.0
OBSERVED_S = 30.0
"""The heartbeat needs a look at the sites that is at most this old."""


class Notifier:
    """The alerts of one term as the primary's leader. `look` returns the present findings of all sites."""

    def __init__(self, context: ServerContext, look: Callable[[], Awaitable[Sites]]) -> None:
        self._context = context
        self._look = look
        self._clock = asyncio.get_running_loop().time
        self._state = AlertState(self._clock())
        self._observed_at = -math.inf
        self._receivers: dict[str, ReceiverClient] = {}
        self._heartbeat: ReceiverClient | None = None
        self._delivered: dict[str, Problems] = {}
        """The open problems that each URL has last accepted. They outlast a change of the settings."""

    async def run(self) -> None:
        """Works until it is cancelled, or until a reload has removed all receivers."""
        while (settings := self._context.config.alerts).is_enabled:
            self._receivers = receivers_of(settings)
            self._heartbeat = heartbeat_of(settings)
            self._delivered = {url: self._delivered.get(url, {}) for url in self._receivers}
            async with TaskScope("alerts") as scope:
                for url, receiver in self._receivers.items():
                    _ = scope.supervise(receiver.name, partial(self._deliver, url, receiver))
                if self._heartbeat:
                    _ = scope.supervise("heartbeat", partial(self._beat, self._heartbeat))
                _ = scope.supervise("observe", self._observe)
                while self._context.config.alerts == settings:  # noqa: ASYNC110 - a reload has no signal
                    await asyncio.sleep(LOOK_S)

    def findings(self) -> Iterator[Finding]:
        """Yields a finding for each receiver that keeps failing."""
        node = self._context.config.identity.node_name
        for receiver in filter(None, (*self._receivers.values(), self._heartbeat)):
            if error := receiver.lasting_error:
                yield alerts.RECEIVER_FAILS.found(
                    f"{node} cannot deliver to {receiver.name}: {error}",
                    datacenter=self._context.datacenter,
                    node=node,
                )

    async def _observe(self) -> None:
        while True:
            seen = await compute(observe, await self._look(), self._context.datacenter)
            # It may have been isolated, and have found all sites silent.
            if self._context.is_leader:
                self._state = advance(self._state, seen, self._clock())
                if not seen.is_blind:
                    self._observed_at = self._clock()
            await asyncio.sleep(LOOK_S)

    async def _deliver(self, url: str, receiver: ReceiverClient) -> None:
        with suppress(
            DeliveryError
        ):  # An invalid URL is a finding before the first alert needs it.
            await receiver.check()
        retries = Backoff(PAUSE_S, RETRY_S_MAX)
        while True:
            open_now = self._state.open
            if (news := difference(open_now, self._delivered[url])) is None:
                await asyncio.sleep(LOOK_S)
                continue
            try:
                await receiver.send(await compute(message_of, news))
            except DeliveryError:
                await retries.wait()
            else:
                self._delivered[url] = open_now
                retries.reset()
                await asyncio.sleep(PAUSE_S)

    async def _beat(self, heartbeat: ReceiverClient) -> None:
        """The heartbeat also stops if all receivers fail, because nothing else could report that."""
        while True:
            began_at = self._clock()
            errors = [receiver.lasting_error for receiver in self._receivers.values()]
            if began_at - self._observed_at > OBSERVED_S or (errors and all(errors)):
                await asyncio.sleep(LOOK_S)
                continue
            with suppress(DeliveryError):
                await heartbeat.beat()
            await asyncio.sleep(began_at + HEARTBEAT_S - self._clock())


async def try_receivers(context: ServerContext) -> tuple[ReceiverResult, ...]:
    """Sends a test message to each receiver, and one heartbeat. The alerts' own state does not change."""
    settings = context.config.alerts
    message = trial_message(context.datacenter, context.config.identity.node_name)

    async def result_of(receiver: ReceiverClient, attempt: Awaitable[None]) -> ReceiverResult:
        try:
            await attempt
        except DeliveryError as error:
            return ReceiverResult(receiver.name, delivered=False, error=str(error))
        return ReceiverResult(receiver.name, delivered=True)

    calls = [result_of(row, row.send(message)) for row in receivers_of(settings).values()]
    if heartbeat := heartbeat_of(settings):
        calls.append(result_of(heartbeat, heartbeat.beat()))
    return tuple(await run_concurrently("test-alerts", calls))
