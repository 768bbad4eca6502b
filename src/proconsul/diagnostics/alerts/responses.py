"""Decides whether a receiver has accepted a request, and words its failures. There is no I/O here.

The URLs are secrets, and the exceptions of libraries quote them. So an error consists of our own phrases, a
status, and at most the words of a mail server that do not occur in the URL.
"""

import re
import smtplib
import socket
import ssl
from collections.abc import Iterator
from urllib.parse import unquote

from proconsul.diagnostics.alerts.errors import DeliveryError, UnconfirmedError
from proconsul.util.printable import plain_text

BODY_BYTES_MAX = 1 << 20
"""How much of a response is read. Some services list their channels before they take a message."""
REPLY_CHARS_MAX = 160
TOO_SLOW = "it did not respond in time"
REFUSED = "it did not accept the message"

_FALSE_SUCCESSES = (
    (rb"\AOK \(not found\)", "it does not know this URL"),  # Healthchecks
    (rb"\AOK \(rate limited\)", "it has ignored the request, because it gets too many"),
    (rb'\A\s*\{\s*"ok"\s*:\s*false', "its response says that it has failed"),  # Uptime Kuma, Slack
    (rb"""(?i)<input[^<>]*\stype=["']?password\b""", "it responded with a sign-in page"),
)
_REASONS: tuple[tuple[type[BaseException], DeliveryError], ...] = (
    (ssl.SSLCertVerificationError, DeliveryError("its certificate is not trusted")),
    (socket.gaierror, DeliveryError("its host name does not resolve")),
    (ConnectionRefusedError, DeliveryError("it refused the connection")),
    (TimeoutError, UnconfirmedError(TOO_SLOW)),
    (MemoryError, UnconfirmedError("its response is too large")),
    (ssl.SSLError, UnconfirmedError("TLS has failed")),
    (smtplib.SMTPAuthenticationError, DeliveryError("it refused the user name or the password")),
    (smtplib.SMTPNotSupportedError, DeliveryError("it lacks STARTTLS, or takes no password")),
    (OSError, UnconfirmedError("the connection failed")),
)
"""The first row that matches an exception or one of its causes applies."""


def refusal_in(status: int, body: bytes) -> DeliveryError | None:
    """Returns why an HTTP response is no acceptance. A redirect is none: it often leads to a sign-in page."""
    if 300 <= status < 400:
        return DeliveryError(f"it redirects with the status {status}, perhaps to a sign-in page")
    if status >= 400:
        return DeliveryError(f"it responded with the status {status}")
    phrases = (phrase for pattern, phrase in _FALSE_SUCCESSES if re.search(pattern, body))
    return next(map(DeliveryError, phrases), None)


def causes_of(error: BaseException) -> list[BaseException]:
    """Returns the exception, and those that have led to it."""
    chain = [error]
    while (cause := chain[-1].__cause__ or chain[-1].__context__) and cause not in chain:
        chain.append(cause)
    return chain


def failure_of(error: BaseException, url: str) -> DeliveryError:
    """Returns the error that may be shown for a library's exception."""
    chain = causes_of(error)
    for subject, code, reply in _mail_refusals(chain):
        return DeliveryError(f"it refused {subject}: {code} {_without_url(reply, url)}".rstrip())
    for kind, failure in _REASONS:
        if any(isinstance(row, kind) for row in chain):
            return type(failure)(*failure.args)
    return UnconfirmedError(f"the attempt failed with {type(error).__name__}")


def _mail_refusals(chain: list[BaseException]) -> Iterator[tuple[str, int, bytes | str]]:
    """The reply to a wrong password is left out, because it may repeat that in any encoding."""
    for error in chain:
        match error:
            case smtplib.SMTPAuthenticationError():
                return
            case smtplib.SMTPRecipientsRefused():
                yield from (("the recipient", *reply) for reply in error.recipients.values())
            case smtplib.SMTPSenderRefused():
                yield "the sender", error.smtp_code, error.smtp_error
            case smtplib.SMTPResponseException():
                yield "the message", error.smtp_code, error.smtp_error
            case _:
                pass


def _without_url(reply: bytes | str, url: str) -> str:
    """Returns one short line, without addresses and without the words that contain a value of the URL."""
    text = reply.decode(errors="replace") if isinstance(reply, bytes) else reply
    values = re.split(r"[?&][\w+-]+=|[/:@,]", url.partition("://")[2])
    hidden = {"@", *(unquote(value).casefold() for value in values if len(value) > 3)}
    line = " ".join(text[: 4 * REPLY_CHARS_MAX].split()).casefold()
    if any(" " in value and value in line for value in hidden):
        return ""
    words = text[: 4 * REPLY_CHARS_MAX].split()
    kept = (word for word in words if not any(value in word.casefold() for value in hidden))
    return plain_text(" ".join(kept))[:REPLY_CHARS_MAX]
