"""Waits until a condition holds. It polls with a deadline, and reports what is missing."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TypeVar

from proconsul.dev.spec import WorldError

T = TypeVar("T")

WAIT_TIMEOUT_S = 120.0
"""The usual deadline. It only ends waits that are hopeless: gossip repairs a loss within two minutes."""


class Missing(Exception):
    """A condition that does not hold yet raises this. The text says what is missing."""


def until(
    condition: Callable[[], T],
    what: str,
    timeout_s: float = WAIT_TIMEOUT_S,
    interval_s: float = 0.05,
) -> T:
    """Returns the result of `condition` as soon as it raises neither Missing nor OSError.

    Raises WorldError with the last reason when `timeout_s` is over.
    """
    deadline = time.monotonic() + timeout_s
    while True:
        try:
            return condition()
        except (Missing, OSError) as error:
            missing = str(error) or type(error).__name__
        if time.monotonic() >= deadline:
            raise WorldError(f"{what}: not within {timeout_s:g} s; missing: {missing}")
        time.sleep(interval_s)
