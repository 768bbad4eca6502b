"""The program that delivers one message with Apprise. `job` starts it, and ends it at the deadline.

Apprise has neither a limit for a response nor a setting for trusted CAs, and it only logs its errors. So this
module adapts the libraries below it, which is safe only in a process that does nothing else.
"""

import logging
import os
import resource
import signal
import ssl
import sys
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, override

import apprise
import msgspec
import requests
import urllib3  # deptry: ignore[DEP003]
from requests.adapters import HTTPAdapter

from proconsul.diagnostics.alerts.errors import DeliveryError, InvalidReceiverError
from proconsul.diagnostics.alerts.job import (
    ATTEMPT_S,
    AlertMessage,
    DeliveryJob,
    DeliveryOutcome,
    trusted_authorities,
)
from proconsul.diagnostics.alerts.responses import (
    BODY_BYTES_MAX,
    REFUSED,
    causes_of,
    failure_of,
    refusal_in,
)
from proconsul.net import trust
from proconsul.util.gourl import LOOPBACK_NETWORKS, with_escaped_credentials

BODY_S = 3.0
"""How long the body of a response is read. After that, its status counts."""
MEMORY_BYTES_MAX = 256 << 20
"""It limits the responses of the protocols other than HTTP."""


class _Observer(logging.Handler):
    """Keeps the last response or exception of a delivery. Apprise logs while it handles an exception."""

    def __init__(self) -> None:
        super().__init__()
        self.refusal: DeliveryError | None = None
        self.exception: BaseException | None = None

    @override
    def emit(self, record: logging.LogRecord) -> None:
        self.exception = sys.exception() or self.exception

    def failure(self, url: str) -> DeliveryError:
        if self.refusal or self.exception is None:
            return self.refusal or DeliveryError(REFUSED)
        if any(
            isinstance(row, requests.exceptions.ProxyError) for row in causes_of(self.exception)
        ):
            return DeliveryError("the HTTP proxy did not connect to it")
        return failure_of(self.exception, url)


class _BoundedAdapter(HTTPAdapter):
    """Reads only the beginning of each response, and shows it to the observer."""

    def __init__(self, observer: _Observer) -> None:
        super().__init__()
        self._observer = observer

    @override
    def send(self, *args: Any, **options: Any) -> requests.Response:
        self._observer.refusal = None
        response = super().send(*args, **options)
        deadline = time.monotonic() + BODY_S
        body = b""
        with response, suppress(urllib3.exceptions.HTTPError):
            while len(body) < BODY_BYTES_MAX and time.monotonic() < deadline:
                if not (chunk := response.raw.read1(1 << 16, decode_content=True)):
                    break
                body += chunk
        vars(response).update(_content=body, _content_consumed=True)
        self._observer.refusal = refusal_in(response.status_code, body)
        return response


def deliver(job: DeliveryJob) -> DeliveryOutcome:
    """Sends the job's message, if it has one. Only one thread of a process may call this."""
    with _observed() as observer:
        try:
            service = _service(job.url)
            if job.message and (not _notify(service, job.message) or observer.refusal):
                return DeliveryOutcome.of(observer.failure(job.url))
        except DeliveryError as error:
            return DeliveryOutcome.of(error)
        except Exception as error:  # noqa: BLE001 - any of Apprise's plugins may quote the URL in any error
            return DeliveryOutcome.of(failure_of(error, job.url))
    return DeliveryOutcome()


def _service(url: str) -> apprise.NotifyBase:
    # Without the masks, the receiver would be sent links to Apprise's pictures.
    asset = apprise.AppriseAsset(
        app_id="proconsul",
        app_desc="proconsul",
        app_url="",
        image_url_mask="",
        image_url_logo="",
        http_redirects=False,
    )
    if (service := apprise.Apprise.instantiate(url, asset=asset)) is None:
        hint = ". For a plain webhook, write jsons:// or json://" if url.startswith("http") else ""
        raise InvalidReceiverError(f"Apprise cannot use its URL{hint}")
    # Apprise would give up after 4 s, and a slow receiver would get each message again and again.
    service.socket_connect_timeout = service.socket_read_timeout = ATTEMPT_S
    return service


def _notify(service: apprise.NotifyBase, message: AlertMessage) -> bool:
    return service.notify(
        title=message.title,
        body=message.body,
        notify_type=apprise.NotifyType(message.tone),
        body_format=apprise.NotifyFormat.TEXT,
    )


@contextmanager
def _observed() -> Iterator[_Observer]:
    """Keeps Apprise's log, which quotes the URL, from standard error, and bounds its requests."""
    log = logging.getLogger(apprise.LOGGER_NAME)
    log.propagate = False
    log.setLevel(logging.DEBUG)
    log.addHandler(observer := _Observer())
    vars(requests.sessions)["HTTPAdapter"] = lambda: _BoundedAdapter(observer)
    try:
        yield observer
    finally:
        vars(requests.sessions)["HTTPAdapter"] = HTTPAdapter
        log.removeHandler(observer)


def _trust_like_other_clients() -> None:
    """Gives HTTP, mail and all other protocols the same CAs, without the strict profile of RFC 5280."""
    authorities = trusted_authorities()

    def create_context(*_: object, **__: object) -> ssl.SSLContext:
        """OpenSSL checks the name, because Apprise turns that off for a URL with `verify=no`."""
        context = trust.client_context(authorities, check_name=False)
        context.check_hostname = True
        return context

    vars(ssl)["create_default_context"] = create_context
    vars(urllib3.util.ssl_)["VERIFY_X509_STRICT"] = 0
    os.environ["REQUESTS_CA_BUNDLE"] = trust.authorities_file(authorities)


def _use_proxies_like_other_clients() -> None:
    """Loopback is reached directly, and a proxy's password may have brackets. Lower-case names prevail."""
    proxies = urllib.request.getproxies_environment()
    if (direct := proxies.pop("no", "")) != "*":
        os.environ["no_proxy"] = ",".join(("localhost", *LOOPBACK_NETWORKS, direct))
    for scheme, url in proxies.items():
        with_scheme = url if "://" in url else f"http://{url}"
        os.environ[f"{scheme}_proxy"] = with_escaped_credentials(with_scheme)


def main() -> None:
    """Runs the job on standard input, and writes its outcome as the last line."""
    job = msgspec.json.decode(sys.stdin.buffer.read(), type=DeliveryJob)
    signal.alarm(2 * int(ATTEMPT_S))  # in case the server is killed
    with suppress(ValueError):  # The limit is lower already.
        resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))
    if job.message:
        _trust_like_other_clients()
        _use_proxies_like_other_clients()
    sys.stdout.buffer.write(b"\n" + msgspec.json.encode(deliver(job)) + b"\n")


if __name__ == "__main__":
    main()
