"""One receiver of alerts or of the heartbeat: its attempts, and for how long they have failed."""

import asyncio
import logging
import ssl
from collections.abc import Iterator
from contextlib import contextmanager

from proconsul.diagnostics.alerts.errors import DeliveryError, InvalidReceiverError
from proconsul.diagnostics.alerts.job import (
    ATTEMPT_S,
    AlertMessage,
    DeliveryJob,
    run_job,
    trusted_authorities,
)
from proconsul.diagnostics.alerts.responses import BODY_BYTES_MAX, failure_of, refusal_in
from proconsul.net import trust
from proconsul.net.http.fetch import fetch
from proconsul.runtime.workers import compute
from proconsul.settings.alerts import AlertSettings
from proconsul.util.gourl import parse_url

log = logging.getLogger("proconsul.alerts")

FAILING_S = 300.0
"""A receiver that has failed for this long is a finding."""
PROCESSES_MAX = 4
"""How many deliveries run concurrently. Each takes about 60 MB."""


class ReceiverClient:
    """Makes one attempt at a time. The attempts raise `DeliveryError`, and are logged by `name`."""

    def __init__(self, name: str, url: str, processes: asyncio.Semaphore | None = None) -> None:
        self.name = name
        self._url = url
        self._clock = asyncio.get_running_loop().time
        self._processes = processes or asyncio.Semaphore()
        self._tls: ssl.SSLContext | None = None
        self._error: DeliveryError | None = None
        self._failing_since = 0.0

    @property
    def lasting_error(self) -> DeliveryError | None:
        """The last error, if the URL is invalid or no attempt has succeeded for `FAILING_S`."""
        is_invalid = isinstance(self._error, InvalidReceiverError)
        has_lasted = self._clock() - self._failing_since >= FAILING_S
        return self._error if is_invalid or has_lasted else None

    async def check(self) -> None:
        """Raises `InvalidReceiverError` unless Apprise can use the URL. It sends nothing."""
        with self._attempt():
            async with self._processes:
                await run_job(DeliveryJob(self._url))

    async def send(self, message: AlertMessage) -> None:
        with self._attempt():
            async with self._processes:
                await run_job(DeliveryJob(self._url, message))
        log.info("sent an alert: receiver=%r title=%r", self.name, message.title)

    async def beat(self) -> None:
        """Requests the URL with our own client, because a process each minute would be expensive."""
        with self._attempt():
            try:
                url = parse_url(self._url)
                # After a failure, the operator may have installed a CA.
                if url.scheme == "https" and (self._tls is None or self._error):
                    self._tls = await compute(lambda: trust.client_context(trusted_authorities()))
                async with asyncio.timeout(ATTEMPT_S):
                    response = await fetch(
                        "GET", url, {}, tls=self._tls, response_bytes_max=BODY_BYTES_MAX
                    )
            except (OSError, ValueError) as error:
                raise failure_of(error, self._url) from None
            if refusal := refusal_in(response.status, response.body):
                raise refusal

    @contextmanager
    def _attempt(self) -> Iterator[None]:
        try:
            yield
        except DeliveryError as error:
            log.warning("a receiver of alerts fails: receiver=%r error=%s", self.name, error)
            if self._error is None:
                self._failing_since = self._clock()
            self._error = error
            raise
        self._error = None


def receivers_of(settings: AlertSettings) -> dict[str, ReceiverClient]:
    """Returns the receivers of messages by their URLs. A name is, for example, `receiver 2 (slack)`."""
    processes = asyncio.Semaphore(PROCESSES_MAX)
    return {
        url: ReceiverClient(f"receiver {number} ({url.partition(':')[0]})", url, processes)
        for number, url in enumerate(settings.urls, 1)
    }


def heartbeat_of(settings: AlertSettings) -> ReceiverClient | None:
    return (
        ReceiverClient("the heartbeat", settings.heartbeat_url) if settings.heartbeat_url else None
    )
