"""Interfaces for time and randomness, which are passed in so that pure code stays deterministic."""

from collections.abc import MutableSequence, Sequence
from datetime import UTC, datetime
from typing import Any, Protocol

from proconsul.util.goduration import parse_duration


class Clock(Protocol):
    """The source of time. `runtime.clock.SystemClock` implements it, and tests pass a clock that they set."""

    def monotonic(self) -> float:
        """Returns seconds from an arbitrary start. Never goes back. Deadlines use this clock."""
        ...

    def wall(self) -> float:
        """Returns seconds since the Unix epoch."""
        ...


class Rng(Protocol):
    """The part of `random.Random` that we use. Tests pass a seeded `random.Random`."""

    def random(self) -> float: ...
    def uniform(self, a: float, b: float) -> float: ...
    def randrange(self, start: int, stop: int | None = None, step: int = 1) -> int: ...
    def randint(self, a: int, b: int) -> int: ...
    def getrandbits(self, k: int, /) -> int: ...
    def choice[T](self, seq: Sequence[T]) -> T: ...
    def sample[T](self, population: Sequence[T], k: int) -> list[T]: ...
    def shuffle(self, x: MutableSequence[Any]) -> None: ...
    def randbytes(self, n: int) -> bytes: ...


def parse_rfc3339(time: str) -> float:
    """Returns Unix seconds, or 0 for "". Raises `ValueError`."""
    return datetime.fromisoformat(time).timestamp() if time else 0.0


def parse_moment(text: str, now_s: int) -> int:
    """Returns Unix seconds for a time in RFC 3339 or a duration before `now_s`, or 0 for "".

    Raises `ValueError`, also for a time without a zone.
    """
    if not text:
        return 0
    if "T" not in text:
        return max(1, now_s - int(abs(parse_duration(text))))
    if datetime.fromisoformat(text).tzinfo is None:
        raise ValueError("the time has no zone")
    return max(1, int(parse_rfc3339(text)))


def rfc3339(seconds: float) -> str | None:
    """Formats Unix seconds. Returns None for 0, which means never."""
    if not seconds:
        return None
    return datetime.fromtimestamp(seconds, UTC).isoformat(timespec="seconds").replace("+00:00", "Z")
