"""The blocking calls that deliver a message or a heartbeat. Only this module imports Apprise.

The URLs are secrets, and the logs and exceptions of Apprise and Requests quote them. So Apprise's log goes
nowhere, and an error consists of our own phrases and at most an HTTP status.
"""

import logging
import re
import smtplib
import socket
import ssl
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import override

import apprise
import requests

from proconsul.diagnostics.alerts.errors import DeliveryError, InvalidReceiverError
from proconsul.diagnostics.alerts.wording import AlertMessage

HEARTBEAT_TIMEOUT_S = 10.0
_REFUSED = "it did not accept the message"
_REASONS: tuple[tuple[type[BaseException], str], ...] = (
    (requests.exceptions.ProxyError, "the HTTP proxy did not connect to it"),
    (ssl.SSLCertVerificationError, "its certificate is not trusted"),
    (ssl.SSLError, "the TLS handshake failed"),
    (socket.gaierror, "its host name does not resolve"),
    (ConnectionRefusedError, "it refused the connection"),
    (TimeoutError, "it did not respond in time"),
    (smtplib.SMTPAuthenticationError, "it refused the user name or the password"),
    (smtplib.SMTPRecipientsRefused, "it refused the recipient"),
    (smtplib.SMTPException, _REFUSED),
    (OSError, "the connection failed"),
)
"""The first row that matches an exception or one of its causes applies."""


class _Reason(logging.Handler):
    """Finds out why a call of this thread has failed, which Apprise only logs."""

    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self._thread = threading.get_ident()
        self.phrase = _REFUSED

    @override
    def emit(self, record: logging.LogRecord) -> None:
        if record.thread != self._thread:
            return
        if status := re.search(r"error=(\d{3})", record.getMessage()):
            self.phrase = f"it responded with the status {status[1]}"
        elif error := sys.exception():
            self.phrase = _phrase_of(error)


def check(url: str) -> None:
    """Raises `InvalidReceiverError` unless Apprise can use the URL. It sends nothing."""
    with _silenced():
        _service(url)


def send(url: str, message: AlertMessage) -> None:
    """Returns when the receiver has accepted the message. Raises `DeliveryError`."""
    with _silenced() as reason:
        is_sent = _service(url).notify(
            title=message.title,
            body=message.body,
            notify_type=apprise.NotifyType(message.tone),
            body_format=apprise.NotifyFormat.TEXT,
        )
    if not is_sent:
        raise DeliveryError(reason.phrase)


def beat(url: str) -> None:
    """Requests the URL, without reading the response's body. Raises `DeliveryError`."""
    with _silenced(), requests.get(url, timeout=HEARTBEAT_TIMEOUT_S, stream=True) as response:
        if not response.ok:
            raise DeliveryError(f"it responded with the status {response.status_code}")


def _service(url: str) -> apprise.NotifyBase:
    # Without the masks, the receiver would be sent links to Apprise's pictures.
    asset = apprise.AppriseAsset(
        app_id="proconsul", app_desc="proconsul", app_url="", image_url_mask="", image_url_logo=""
    )
    if (service := apprise.Apprise.instantiate(url, asset=asset)) is None:
        hint = ". For a plain webhook, write jsons:// or json://" if url.startswith("http") else ""
        raise InvalidReceiverError(f"Apprise cannot use its URL{hint}")
    return service


@contextmanager
def _silenced() -> Iterator[_Reason]:
    """Keeps Apprise's log from standard error, and replaces every exception by one without the URL."""
    log = logging.getLogger(apprise.LOGGER_NAME)
    log.propagate = False
    log.addHandler(reason := _Reason())
    try:
        yield reason
    except DeliveryError:
        raise
    except Exception as error:  # noqa: BLE001 - any of Apprise's plugins may quote the URL in any error
        raise DeliveryError(_phrase_of(error)) from None
    finally:
        log.removeHandler(reason)


def _phrase_of(error: BaseException) -> str:
    chain = [error]
    while (cause := chain[-1].__cause__ or chain[-1].__context__) and cause not in chain:
        chain.append(cause)
    phrases = (phrase for kind, phrase in _REASONS if any(isinstance(row, kind) for row in chain))
    return next(phrases, f"the attempt failed with {type(error).__name__}")
