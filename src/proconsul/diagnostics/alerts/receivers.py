"""One receiver of alerts or of the heartbeat, with a thread of its own, so that it delays no other."""

import asyncio
import logging
from collections.abc import Callable

from proconsul.diagnostics.alerts import transport
from proconsul.diagnostics.alerts.errors import DeliveryError, InvalidReceiverError
from proconsul.diagnostics.alerts.wording import AlertMessage
from proconsul.runtime.clients import PoolFullError
from proconsul.runtime.workers import WorkerPool
from proconsul.settings.alerts import AlertSettings

log = logging.getLogger("proconsul.alerts")

ATTEMPT_S = 25.0
FAILING_S = 300.0
"""A receiver that has failed for this long is a finding."""


class ReceiverClient:
    """Makes one attempt at a time. The attempts raise `DeliveryError`, and are logged by `name`."""

    def __init__(self, name: str, url: str) -> None:
        self.name = name
        self._url = url
        self._clock = asyncio.get_running_loop().time
        self._thread = WorkerPool("alerts", calls_max=2)  # One may still be ending.
        self._error: DeliveryError | None = None
        self._failing_since = 0.0

    @property
    def lasting_error(self) -> DeliveryError | None:
        """The last error, if the URL is invalid or no attempt has succeeded for `FAILING_S`."""
        is_invalid = isinstance(self._error, InvalidReceiverError)
        has_lasted = self._clock() - self._failing_since >= FAILING_S
        return self._error if is_invalid or has_lasted else None

    async def check(self) -> None:
        await self._attempt(lambda: transport.check(self._url))

    async def send(self, message: AlertMessage) -> None:
        await self._attempt(lambda: transport.send(self._url, message))
        log.info("sent an alert: receiver=%r title=%r", self.name, message.title)

    async def beat(self) -> None:
        await self._attempt(lambda: transport.beat(self._url))

    async def _attempt(self, call: Callable[[], None]) -> None:
        try:
            try:
                async with asyncio.timeout(ATTEMPT_S):
                    await self._thread.run(call)
            except TimeoutError, PoolFullError:
                raise DeliveryError("it did not respond in time") from None
        except DeliveryError as error:
            log.warning("a receiver of alerts fails: receiver=%r error=%s", self.name, error)
            if self._error is None:
                self._failing_since = self._clock()
            self._error = error
            raise
        self._error = None


def receivers_of(settings: AlertSettings) -> dict[str, ReceiverClient]:
    """Returns the receivers of messages by their URLs. A name is, for example, `receiver 2 (slack)`."""
    return {
        url: ReceiverClient(f"receiver {number} ({url.partition(':')[0]})", url)
        for number, url in enumerate(settings.urls, 1)
    }


def heartbeat_of(settings: AlertSettings) -> ReceiverClient | None:
    return (
        ReceiverClient("the heartbeat", settings.heartbeat_url) if settings.heartbeat_url else None
    )
