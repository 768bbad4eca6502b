"""Records the metrics of a request, so that they can be replayed when its response comes from a cache."""

from collections.abc import Callable
from contextvars import ContextVar
from functools import lru_cache
from typing import Self

type Labels = tuple[tuple[str, str], ...]
type _Count = Callable[[str, float, Labels], None]
type _Counter = tuple[_Count, str, float, Labels]
type _Timer = tuple[_Count, str, Labels]

ENTRIES_MAX = 256
"""A request counts a handful of things, but a blocking query may count for minutes."""
SHARED_MAX = 256
"""How many different results of `MetricsRecording.only` are kept for sharing."""


class MetricsRecording:
    """Counters and timers, each with the function that counts it.

    Within `with`, it records the metrics of the current context. It may be entered again to continue.
    """

    __slots__ = ("_token", "counters", "is_open", "timers")

    def __init__(self) -> None:
        self.counters: list[_Counter] = []
        self.timers: list[_Timer] = []
        self.is_open = False
        """True while metrics are being recorded. Tasks that a request has started may outlive that."""

    def __enter__(self) -> Self:
        self.is_open = True
        self._token = _current.set(self)
        return self

    def __exit__(self, *_: object) -> None:
        self.is_open = False
        _current.reset(self._token)
        del self._token  # it would keep the request's context alive

    @property
    def has_capacity(self) -> bool:
        """True if another entry may be added."""
        return self.is_open and len(self.counters) + len(self.timers) < ENTRIES_MAX

    def repeat(self, took_ms: float) -> None:
        """Counts everything again. Each timer gets the duration `took_ms`."""
        for count, name, value, labels in self.counters:
            count(name, value, labels)
        for count, name, labels in self.timers:
            count(name, took_ms, labels)

    def only(self, prefixes: tuple[str, ...]) -> MetricsRecording:
        """Returns the entries whose names begin with one of `prefixes`. The result must not be changed."""
        return _select(tuple(self.counters), tuple(self.timers), prefixes)


@lru_cache(SHARED_MAX)
def _select(
    counters: tuple[_Counter, ...], timers: tuple[_Timer, ...], prefixes: tuple[str, ...]
) -> MetricsRecording:
    """Most requests count the same, so their cache entries share one recording."""
    chosen = MetricsRecording()
    chosen.counters = [entry for entry in counters if entry[1].startswith(prefixes)]
    chosen.timers = [entry for entry in timers if entry[1].startswith(prefixes)]
    return chosen


_current: ContextVar[MetricsRecording | None] = ContextVar("recording", default=None)
current = _current.get
"""Returns the recording of this context, or None. Add to it only if it has capacity."""
