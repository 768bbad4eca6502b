"""Drives `decision` and `knowledge`: looks at the sites, and keeps each receiver up to date."""

import asyncio
import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from copy import replace
from functools import partial

from proconsul.diagnostics.alerts.decision import AlertDifference, AlertState, advance, inherit
from proconsul.diagnostics.alerts.errors import DeliveryError
from proconsul.diagnostics.alerts.expiries import near_expiries
from proconsul.diagnostics.alerts.knowledge import (
    ReceiverKnowledge,
    filled_page,
    read_page,
    receiver_id,
)
from proconsul.diagnostics.alerts.ledger import LedgerCopy
from proconsul.diagnostics.alerts.problems import Sites, observe
from proconsul.diagnostics.alerts.receivers import ReceiverClient, heartbeat_of, receivers_of
from proconsul.diagnostics.alerts.wording import (
    EXPIRIES_MAX,
    expiry_message,
    message_of,
    trial_message,
)
from proconsul.domain.diagnosis.alert_ledger import AccessExpiry, AlertLedger, AlertPage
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
UPKEEP_S = 30.0
"""How often the expiries are read, and a failed write or copy of the ledger is repeated."""


class Notifier:
    """The alerts of one term as the primary's leader. `look` returns the present findings of all sites."""

    def __init__(
        self, context: ServerContext, look: Callable[[], Awaitable[Sites]], ledger: LedgerCopy
    ) -> None:
        self._context = context
        self._look = look
        self._ledger = ledger
        self._clock = asyncio.get_running_loop().time
        self._state = AlertState(self._clock())
        self._observed_at = -math.inf
        self._receivers: dict[str, ReceiverClient] = {}
        self._heartbeat: ReceiverClient | None = None
        self._knowledge: dict[str, ReceiverKnowledge] = {}
        """By `receiver_id`. It keeps those that only other servers or earlier settings have."""
        self._expiries: set[AccessExpiry] = set()
        self._page = AlertPage()
        self._recording = asyncio.Lock()

    async def run(self) -> None:
        """Works until it is cancelled, or until a reload has removed all receivers."""
        context = self._context
        await self._ledger.collect()
        # It is the newest page, even if our clock is behind that of the last leader.
        times_ns = (context.unix_ns(), *(page.began_ns + 1 for page in self._ledger.current.pages))
        self._page = AlertPage(max(times_ns), context.config.identity.node_name)
        await self._record()
        while (settings := context.config.alerts).is_enabled:
            self._receivers = receivers_of(settings)
            self._heartbeat = heartbeat_of(settings)
            async with TaskScope("alerts") as scope:
                for url, receiver in self._receivers.items():
                    known = self._knowledge.setdefault(receiver_id(url), ReceiverKnowledge())
                    _ = scope.supervise(receiver.name, partial(self._deliver, receiver, known))
                if self._heartbeat:
                    _ = scope.supervise("heartbeat", partial(self._beat, self._heartbeat))
                _ = scope.supervise("observe", self._observe)
                _ = scope.supervise("upkeep", self._keep_up)
                while context.config.alerts == settings:  # noqa: ASYNC110 - a reload has no signal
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

    async def _keep_up(self) -> None:
        while True:
            self._expiries = near_expiries(self._context)
            now_s = self._context.unix_ns() / 1e9
            for known in self._knowledge.values():
                known.expiries = {row for row in known.expiries if row.at_s > now_s}
            await asyncio.sleep(UPKEEP_S)
            await self._record()

    async def _record(self) -> None:
        """Takes over the pages of other terms, and stores our own on all servers that respond."""
        async with self._recording:
            pages = {page.term: page for page in self._ledger.current.pages}
            stored = pages.pop(self._page.term, self._page.emptied())
            earlier = [page for page in pages.values() if not page.is_empty]
            for page in earlier:
                self._state = inherit(self._state, read_page(page, self._knowledge))
            knowledge = {name: known.copied() for name, known in self._knowledge.items()}
            changed = [page.emptied() for page in earlier]
            if (page := await compute(filled_page, stored, knowledge)) != stored:
                self._page = replace(page, version=self._page.version + 1)
                changed.append(self._page)
            await self._ledger.merge(AlertLedger(tuple(changed)))
        await self._ledger.spread()

    async def _deliver(self, receiver: ReceiverClient, known: ReceiverKnowledge) -> None:
        with suppress(DeliveryError):  # An invalid URL is a finding before an alert needs it.
            await receiver.check()
        retries = Backoff(PAUSE_S, RETRY_S_MAX)
        while True:
            try:
                if news := known.news(self._state):
                    await self._send_news(receiver, known, news)
                elif expiries := sorted(self._expiries - known.expiries)[:EXPIRIES_MAX]:
                    await receiver.send(expiry_message(expiries))
                    known.expiries.update(expiries)
                else:
                    await asyncio.sleep(LOOK_S)
                    continue
            except DeliveryError:
                await self._record()
                await retries.wait()
            else:
                await self._record()
                retries.reset()
                await asyncio.sleep(PAUSE_S)

    async def _send_news(
        self, receiver: ReceiverClient, known: ReceiverKnowledge, news: AlertDifference
    ) -> None:
        """The ledger has a problem before the receiver does, so that no crash can lose its recovery."""
        message = await compute(message_of, news)
        known.note_attempt(news)
        await self._record()
        try:
            await receiver.send(message)
        except DeliveryError as error:
            known.note_failure(news, error)
            raise
        known.note_acceptance(news)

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
