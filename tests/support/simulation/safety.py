"""The failure that nothing may retry. An `AssertionError` only means "not yet" to a loop that waits."""

from collections.abc import Iterator
from contextlib import contextmanager


class SafetyViolation(BaseException):
    """Something has happened that must never happen. Not even `except Exception` catches it."""


def require(condition: object, message: str) -> None:
    if not condition:
        raise SafetyViolation(message)


@contextmanager
def without_retry() -> Iterator[None]:
    """Turns a failed assertion into a `SafetyViolation`."""
    try:
        yield
    except AssertionError as error:
        raise SafetyViolation(str(error)) from error
