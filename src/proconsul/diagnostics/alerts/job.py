"""Runs one delivery in a process of its own, which is ended at the deadline.

A thread could not be ended, so a receiver that responds slowly or endlessly would cost the leader threads and
memory. The URL travels on standard input, where other users cannot see it.
"""

import asyncio
import os
import sys
from contextlib import suppress
from enum import StrEnum
from pathlib import Path
from typing import NamedTuple

import msgspec
lazy import requests.utils

from proconsul.diagnostics.alerts.errors import (
    DeliveryError,
    InvalidReceiverError,
    UnconfirmedError,
)
from proconsul.diagnostics.alerts.responses import TOO_SLOW
from proconsul.net import trust
from proconsul.runtime.subprocesses import CommandFailed, start_command
from proconsul.util.errors import ConfigError

ATTEMPT_S = 25.0
_OUTPUT_BYTES_MAX = 4096
_PROGRAM = "proconsul.diagnostics.alerts.transport"


class Tone(StrEnum):
    """The values are Apprise's types of notification, which choose a colour."""

    FAILURE = "failure"
    SUCCESS = "success"
    INFO = "info"


class AlertMessage(NamedTuple):
    title: str
    body: str
    tone: Tone


class DeliveryJob(msgspec.Struct, frozen=True):
    """Without a message, it only checks that Apprise can use the URL."""

    url: str
    message: AlertMessage | None = None


class DeliveryOutcome(msgspec.Struct, frozen=True):
    """A `DeliveryError` on its way between the processes. `kind` is its class, or None after a success."""

    kind: str | None = None
    phrase: str = ""

    @classmethod
    def of(cls, error: DeliveryError) -> DeliveryOutcome:
        return cls(type(error).__name__, str(error))

    def raise_failure(self) -> None:
        for kind in (DeliveryError, InvalidReceiverError, UnconfirmedError):
            if self.kind == kind.__name__:
                raise kind(self.phrase)


async def run_job(job: DeliveryJob) -> None:
    """Returns when the receiver has accepted the message. Raises `DeliveryError` within `ATTEMPT_S`."""
    output = b""
    try:
        worker = await start_command(
            [sys.executable, "-P", "-m", _PROGRAM],
            stdin=msgspec.json.encode(job),
            environment={"PYTHONPATH": os.pathsep.join(sys.path)},
        )
        async with worker, asyncio.timeout(ATTEMPT_S):
            while chunk := await worker.read(_OUTPUT_BYTES_MAX):
                output = (output + chunk)[-_OUTPUT_BYTES_MAX:]
    except CommandFailed as error:
        raise DeliveryError(f"the process that delivers it cannot start: {error}") from None
    except TimeoutError:
        raise UnconfirmedError(TOO_SLOW) from None
    _outcome_in(output).raise_failure()


def _outcome_in(output: bytes) -> DeliveryOutcome:
    """Other output is not shown, since it may quote the URL."""
    for line in reversed(output.splitlines()):
        with suppress(ValueError, msgspec.DecodeError):  # a library's warning
            return msgspec.json.decode(line, type=DeliveryOutcome)
    phrase = "the process that delivers it has died. After an upgrade, restart the agent"
    return DeliveryOutcome.of(UnconfirmedError(phrase))


def trusted_authorities() -> list[str]:
    """Returns the system's CAs, or else Mozilla's, and those that `REQUESTS_CA_BUNDLE` names. It blocks."""
    bundles = trust.system_authorities() or trust.read_authorities(
        requests.utils.DEFAULT_CA_BUNDLE_PATH
    )
    if path := os.environ.get("REQUESTS_CA_BUNDLE"):
        with suppress(ConfigError):  # The receiver's certificate is then reported as not trusted.
            bundles += trust.read_authorities("" if Path(path).is_dir() else path, path)
    return bundles
