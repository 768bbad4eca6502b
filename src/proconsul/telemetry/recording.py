"""Records the metrics of a request, so that they can be replayed when its response comes from a cache."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

type Labels = tuple[tuple[str, str], ...]
type _Count = Callable[[str, float, Labels], None]

ENTRIES_MAX = 256
"""A request counts a handful of things, but a blocking query may count for minutes."""


class MetricsRecording:
    """Counters and timers, each with the function that counts it."""

    __slots__ = ("__weakref__", "counters", "is_open", "timers")

    def __init__(self) -> None:
        self.counters: list[tuple[_Count, str, float, Labels]] = []
        self.timers: list[tuple[_Count, str, Labels]] = []
        self.is_open = False
        """True while metrics are being recorded. Tasks that a request has started may outlive that."""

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
        """Returns the entries whose names begin with one of `prefixes`."""
        chosen = MetricsRecording()
        chosen.counters = [entry for entry in self.counters if entry[1].startswith(prefixes)]
        chosen.timers = [entry for entry in self.timers if entry[1].startswith(prefixes)]
        return chosen


_current: ContextVar[MetricsRecording | None] = ContextVar("recording", default=None)
current = _current.get
"""Returns the recording of this context, or None. Add to it only if it has capacity."""


@contextmanager
def record_metrics(recording: MetricsRecording | None = None) -> Iterator[MetricsRecording]:
    """Records the metrics that the block emits in the current context. Appends to `recording` if given."""
    recording = recording or MetricsRecording()
    recording.is_open = True
    before = _current.set(recording)
    try:
        yield recording
    finally:
        recording.is_open = False
        _current.reset(before)
