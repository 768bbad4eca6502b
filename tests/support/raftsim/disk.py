"""A server's disk: the data that survives a crash, and failures of writes."""

from collections.abc import Sequence
from dataclasses import dataclass

from proconsul.domain.operator.standing import COPIED, EMPTY, INTACT
from proconsul.raft.core.types import HardState, RaftOutput, SnapshotMeta
from proconsul.raft.loading import contradicts
from proconsul.util.clock import Rng
from proconsul.wire.raft import Entry


@dataclass(frozen=True, slots=True)
class Image:
    """A snapshot: its last entry, the values of all keys, and the digest of all entries up to there."""

    meta: SnapshotMeta
    values: dict[str, bytes]
    digest: int


class SimDisk:
    """A disk that survives crashes. It is the `LogStore` of the machine that boots from it.

    Each output becomes durable as a whole, in order. If the server crashes during a write, any number of
    its outputs is kept.
    """

    def __init__(self, rng: Rng) -> None:
        self._rng = rng
        self._entries: dict[int, Entry] = {}
        self._first = self._last = 0
        self.hard = HardState()
        self.image: Image | None = None
        """The snapshot that belongs to the running server's log."""
        self._abandoned: list[Image] = []
        """Snapshots that reached no quorum, but are still on the disk."""
        self.state = INTACT
        """What the server can tell about its past: `INTACT`, `COPIED` or `EMPTY`."""
        self.slowness = 1.0
        """The factor by which writes are slower."""
        self.full = False
        """True if there is no space for writes. They are repeated."""
        self.failing = False
        """True if the next sync fails. Then the server must halt, as it cannot know what is durable."""

    def copied(self) -> SimDisk:
        """Returns a working disk with a copy of the durable data."""
        copy = SimDisk(self._rng)
        copy._entries = dict(self._entries)
        copy._first = self._first
        copy._last = self._last
        copy._abandoned = list(self._abandoned)
        copy.hard = self.hard
        copy.image = self.image
        copy.state = COPIED if self.state != EMPTY and self.hard.term else EMPTY
        return copy

    def write_s(self) -> float:
        """Returns the duration of the next sync."""
        return self._rng.uniform(0.0002, 0.01) * self.slowness

    def write(self, outputs: Sequence[RaftOutput]) -> None:
        """Makes the data in the outputs durable, in order."""
        for out in outputs:
            if out.hard_state is not None:
                self.hard = out.hard_state
            if out.truncate_from:
                for index in range(max(out.truncate_from, self._first), self._last + 1):
                    del self._entries[index]
                self._last = min(self._last, out.truncate_from - 1)
                if self._last < self._first:
                    self._first = self._last = 0
            for entry in out.append:
                assert not self._last or entry.index == self._last + 1, "a hole in the log"
                self._entries[entry.index] = entry
                self._last = entry.index
                self._first = self._first or entry.index
            if out.delete_to and self._first:
                for index in range(self._first, min(out.delete_to, self._last) + 1):
                    del self._entries[index]
                self._first = max(self._first, out.delete_to + 1)
                if self._first > self._last:
                    self._first = self._last = 0

    def crashed(self, writing: Sequence[RaftOutput]) -> None:
        """Loses power during a write: any number of its outputs is on the disk."""
        self.write(writing[: self._rng.randint(0, len(writing))])

    def abandon_image(self) -> None:
        """Continues without a snapshot, but leaves it on the disk."""
        assert self.image is not None
        self._abandoned.append(self.image)
        self.image = None

    def choose_image(self) -> None:
        """Selects the snapshot from which the server boots."""
        self.image = self._boot_image()
        self._abandoned = []

    def _boot_image(self) -> Image | None:
        """Returns the newest snapshot that the log does not contradict, as `raft.loading` does."""
        if not self._abandoned:
            return self.image
        images = [image for image in self._abandoned if not contradicts(self, image.meta)]
        if self.image is not None:
            images.append(self.image)
        return max(images, key=lambda image: (image.meta.term, image.meta.index), default=None)

    def holds(self, index: int, term: int) -> bool:
        """Returns True if the entry at `index` with `term` would survive a crash now."""
        image = self._boot_image()
        if image is not None and image.meta.index >= index:
            # A restored snapshot that reached no quorum may end behind entries of later terms
            return image.meta.term >= term
        entry = self._entries.get(index)
        return entry is not None and entry.term == term

    def last(self) -> tuple[int, int]:
        """Returns (term, index) of the last durable entry. After a crash, votes depend on it."""
        last = (self._entries[self._last].term, self._last) if self._last else (0, 0)
        meta = image.meta if (image := self._boot_image()) is not None else None
        if meta is not None and (meta.index >= self._last or meta.term > last[0]):
            return meta.term, meta.index
        return last

    # -- LogStore

    def first_index(self) -> int:
        """Returns the index of the first entry, or 0 if there is none."""
        return self._first

    def last_index(self) -> int:
        """Returns the index of the last entry, or 0 if there is none."""
        return self._last

    def get(self, index: int) -> Entry | None:
        """Returns the durable entry at `index`."""
        return self._entries.get(index)
